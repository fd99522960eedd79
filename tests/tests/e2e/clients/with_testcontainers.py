"""What tests of applications do with testcontainers."""

import urllib.request

from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import HttpWaitStrategy, LogMessageWaitStrategy

with DockerContainer("skep/whoami").with_exposed_ports(80).waiting_for(HttpWaitStrategy(80)) as web:
    address = f"http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}"
    with urllib.request.urlopen(address, timeout=10) as answer:
        assert b"Hostname" in answer.read()

with Network() as network:
    box = DockerContainer("busybox:test").with_command(["sh", "-c", "until cat /word; do sleep 0.1; done 2>/dev/null; echo ready; sleep 1000"])
    box = box.with_env("A", "b").with_network(network).with_network_aliases("db")
    box = box.with_copy_into_container(b"a word\n", "/word")
    with box.waiting_for(LogMessageWaitStrategy("ready")):
        assert box.get_logs()[0] == b"a word\nready\n", box.get_logs()
        assert box.exec(["sh", "-c", "echo $A; exit 3"]) == (3, b"b\n")
        other = DockerContainer("busybox:test").with_command("nslookup db 127.0.0.11").with_network(network)
        with other:
            assert other.wait() == 0, other.get_logs()
