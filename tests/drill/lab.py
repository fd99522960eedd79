"""Three managers, and what outlives them: a name server and a bucket. All files are in the current directory."""

import json
import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from datetime import datetime
from http.client import HTTPException
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Figures = dict[str, float]
NODES = ["m1", "m2", "m3"]
SITE = "shop.example.com"
OUTSIDE = "198.18.0.1"
DNS_KEY = "b25seSBmb3IgdGhlIGRyaWxsIG9mIHRocmVlIG5vZGVz"
S3_KEYS = {"AWS_ACCESS_KEY_ID": "drill", "AWS_SECRET_ACCESS_KEY": "only-for-the-drill"}
ADD_TARGET = f"skep backup-target add offsite s3://drill/skep --endpoint http://{OUTSIDE}:9000 --keys-file keys"
ERRORS = (OSError, RuntimeError, ValueError, HTTPException)


class Checks:
    faults = 0

    def check(self, holds: bool, fault: str) -> None:
        if not holds:
            self.faults += 1
            print(f"FAULT: {fault}")


def show(title: str, figures: Figures) -> None:
    print(f"{title}:", ", ".join(f"{name} {round(value, 1)}" for name, value in figures.items()))


def run(command: str, stdin: str = "", check: bool = True) -> str:
    """Runs a command as typed. A variable such as SKEP names its program."""
    program, *arguments = shlex.split(command)
    program = os.environ.get(program.upper(), program)
    began = time.strftime("%T", time.gmtime())
    done = subprocess.run([program, *arguments], input=stdin, capture_output=True, text=True, timeout=600)
    with open("commands.log", "a") as log:
        log.write(f"{began} $ {command}\n{done.stdout}{done.stderr}")
    if check and done.returncode:
        raise RuntimeError(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout


def table(command: str) -> list[Any]:
    return [json.loads(line) for line in run(f"{command} --format json").splitlines()]


def eventually(what: str, attempt: Callable[[], T], pause: float = 1) -> T:
    deadline, reason = time.time() + 240, ""
    while time.time() < deadline:
        try:
            if result := attempt():
                return result
        except ERRORS as error:
            reason = str(error)
        time.sleep(pause)
    raise RuntimeError(f"waited in vain until {what}. {reason}")


def stated_spans() -> list[tuple[float, float]]:
    """Reads doctor's findings of failovers, and ends them as it advises."""
    findings = run("skep doctor", check=False)
    for command in re.findall(r"skep volume failover .*--acknowledge", findings):
        run(command)
    spans = re.findall(r"from (\S+Z) until .*?(\S+Z).*\[VolumeFailedOver]", findings)
    return [(datetime.fromisoformat(start).timestamp(), datetime.fromisoformat(end).timestamp()) for start, end in spans]


def start_outside() -> None:
    """BIND and MinIO end with the drill's process namespace."""
    run(f"ip address add {OUTSIDE}/32 dev lo")
    Path("zone").write_text(f"$TTL 60\n@ SOA ns admin 1 3600 600 86400 60\n@ NS ns\nns A {OUTSIDE}\n")
    Path("named.conf").write_text(f"""
        options {{ listen-on {{ {OUTSIDE}; }}; listen-on-v6 {{ none; }}; recursion no; notify no;
                   dnssec-validation no; pid-file none; session-keyfile none; }};
        controls {{}};
        key drill {{ algorithm hmac-sha256; secret "{DNS_KEY}"; }};
        zone example.com {{ type primary; file "zone"; update-policy {{ grant drill zonesub A AAAA TXT; }}; }};""")
    Path("keys").write_text("".join(f"{name}={value}\n" for name, value in S3_KEYS.items()))
    Path("minio/drill").mkdir(parents=True)
    user, password = S3_KEYS.values()
    minio = dict(HOME=os.getcwd(), MINIO_ROOT_USER=user, MINIO_ROOT_PASSWORD=password)
    minio.update(MINIO_UPDATE="off", MINIO_BROWSER="off", MINIO_CI_CD="1")
    with open("outside.log", "w") as log:
        subprocess.Popen([os.environ["NAMED"], "-g", "-n1", "-c", "named.conf"], stderr=log)
        server = [os.environ["MINIO"], "server", "--address", f"{OUTSIDE}:9000", "minio"]
        subprocess.Popen(server, env=minio, stdout=log, stderr=log)


def talk_to(node: str) -> None:
    os.environ["DOCKER_HOST"] = f"unix://{os.environ['SKEP_LAB']}/{node}/docker.sock"


def up(options: str = "--separate-files") -> None:
    run(f"skep lab up --managers 3 --workers 0 --disks ext4 {options} --daemon-arg=--kubernetes-addr=0.0.0.0:6443")
    talk_to("m1")


def down() -> None:
    for log in Path("lab").glob("*/daemon.log"):
        with open(f"{log.parent.name}.log", "ab") as kept:
            kept.write(log.read_bytes())
    run("skep lab down")


def import_image() -> None:
    unused = " ".join(f"--exclude={name}" for name in ["libLLVM*", "libz3*", "bitcode", "*perl*", "i18n", "gconv"])
    run(f"tar -cf image.tar {unused} -C {shlex.quote(os.environ['DRILL_PROGRAMS'])} .")
    run("docker import image.tar 127.0.0.1:1/debian")
    os.remove("image.tar")


def keep_dns_records() -> None:
    run("docker secret create dns-key -", f"hmac-sha256:drill:{DNS_KEY}")
    provider = f"--dns-provider rfc2136:{OUTSIDE} --dns-secret dns-key --dns-zone example.com"
    run(f"skep gateway update {provider} --dns-records --dns-private-addresses")


def shut_down(node: str) -> None:
    """Stops the daemon as systemd does before a reboot. The node passes for such a machine until its /run is gone."""
    run(f"skep lab exec {node} -- install /dev/stdin /usr/bin/systemctl", "#!/bin/sh\necho stopping\n")
    run(f"skep lab exec {node} -- mkdir -p /run/systemd/system")
    (pid,) = (each["pid"] for each in json.loads(run("skep lab status --json"))["nodes"] if each["name"] == node)
    os.kill(pid, signal.SIGTERM)
    eventually("the daemon has ended", lambda: not Path(f"/proc/{pid}/exe").exists(), pause=0.1)
