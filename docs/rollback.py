#!/usr/bin/env python3
"""Records a bad release on a development cluster, and draws the session as rollback.svg for the README.

Usage: python3 docs/rollback.py [BINARY]

BINARY defaults to the `swarmlite` in PATH. The containers are real, so run this as root on a host without a swarm, after
`docker pull python:3.13-alpine`. It needs Python 3.11 and Git, and fails if any request does.
"""

import contextlib
import os
import pty
import re
import subprocess
import sys
import termios
import textwrap
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from recording import BINARY, COMMAND, COMMENT, TEXT, TIMEOUT_SECONDS, Session, colored, run, save

IMAGE, PORT = "python:3.13-alpine", 8080
ROWS, COLUMNS = 50, 110
COMPOSE = f"""services:
  web:
    image: {IMAGE}
    command: python3 /app.py
    init: true
    ports: ["{PORT}:8000"]
    volumes: [./app.py:/app.py:ro]
"""
APP = """from http.server import SimpleHTTPRequestHandler
from socketserver import TCPServer

TCPServer(("", 8000), SimpleHTTPRequestHandler).serve_forever()
"""
MISTAKE = "sed -i '1i import stripe' app.py"


def final_screen(output: str) -> list[str]:
    """Returns the lines that remain on a terminal. The CLI moves the cursor up only to replace all lines below it."""
    lines: list[str] = []
    for line in output.rstrip().split("\r\n"):
        for count in re.findall(r"\x1b\[(\d+)A", line):
            del lines[len(lines) - int(count) :]
        lines.append(re.sub(r"\x1b\[[\d;]*[A-Za-z]", "", line).split("\r")[-1])
    return [part for line in lines for part in textwrap.wrap(line, COLUMNS) or [""]]


def failing_deployment() -> list[str]:
    """Runs `swarmlite deploy` on a terminal, and returns its output. Exits unless the stack was rolled back."""
    reader, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (ROWS, COLUMNS))
    command = ["timeout", str(TIMEOUT_SECONDS), BINARY, "deploy"]
    output = b""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal) as process:
        os.close(terminal)
        # Linux reports the end of a terminal's output as an error.
        with open(reader, "rb", buffering=0) as stream, contextlib.suppress(OSError):
            while chunk := stream.read(4096):
                output += chunk
    if process.returncode != 1 or b"was rolled back" not in output:
        sys.exit(f"`swarmlite deploy` did not roll back:\n{output.decode()}")
    return final_screen(output.decode())


def record(directory: Path) -> Session:
    """Deploys a good and a bad version while requests arrive, and returns the session of the bad one."""
    project = directory.with_name("shop")
    project.mkdir()
    os.chdir(project)
    Path("compose.yml").write_text(COMPOSE)
    Path("app.py").write_text(APP)
    # An untracked file on a node would be mounted in place, instead of being part of the release.
    subprocess.run("git init --quiet && git add .", shell=True, check=True)
    # A pushed image keeps the output independent of a registry.
    run(f"image push {IMAGE}")
    run("deploy")
    subprocess.run(MISTAKE, shell=True, check=True)
    address = run("info --format {{.Swarm.NodeAddr}}")[-1]
    client, requests = urllib.request.build_opener(urllib.request.ProxyHandler({})), 0
    with ThreadPoolExecutor() as pool:
        deployment = pool.submit(failing_deployment)
        while not deployment.done():
            with client.open(f"http://{address}:{PORT}/", timeout=10) as response:
                response.read()
            requests += 1
            time.sleep(0.1)
    return [
        (COMMAND, f"$ {MISTAKE}"),
        *colored("deploy", deployment.result(), lost="Error", new="rolled back|healthy"),
        (TEXT, ""),
        (COMMENT, f"# All {requests} requests during the deployment succeeded"),
    ]


if __name__ == "__main__":
    save(Path(__file__), "--managers 1 --workers 0", record)
