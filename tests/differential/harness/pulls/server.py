"""Serves the hosts of all cases over plain HTTP. The address that a request arrives at says whose it is."""

import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from pulls.registry import OTHER_PORT, PORT, Registry, Request

TLS_HANDSHAKE = b"\x16"


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int, registries: dict[str, Registry]) -> None:
        # The host has no route out, so only its engine can connect.
        super().__init__(("0.0.0.0", port), Handler)
        self.registries = registries


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def handle(self) -> None:
        try:
            # Docker tries TLS first, and goes on without it after this answer.
            if self.connection.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                self.connection.recv(1 << 16)
                self.wfile.write(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
            else:
                super().handle()
        except ConnectionError:
            pass

    def do_GET(self) -> None:
        host, port = self.connection.getsockname()
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        registry = self.server.registries[host.rpartition(".")[0]]
        answer = registry.answer(Request(self.command, f"{host}:{port}", self.path, self.headers, body))
        if answer.status == 0:
            self.close_connection = True
            return
        self.send_response(answer.status)
        for name, value in answer.headers:
            self.send_header(name, value)
        if answer.has_length:
            self.send_header("Content-Length", str(len(answer.body)))
        # With kept connections, how often Go repeats a request would depend on timing.
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer.body[:len(answer.body) // 2] if answer.is_cut else answer.body)

    do_HEAD = do_POST = do_GET

    def log_message(self, format: str, *args: object) -> None:
        pass


def serve(registries: dict[str, Registry]) -> None:
    """`registries` are by network, and may be added later."""
    for port in PORT, OTHER_PORT:
        threading.Thread(target=Server(port, registries).serve_forever, daemon=True).start()
