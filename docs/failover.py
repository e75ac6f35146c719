#!/usr/bin/env python3
"""Records a failover on a development cluster, and draws the session as failover.svg for the README.

Usage: python3 docs/failover.py [BINARY]

BINARY defaults to the `swarmlite` in PATH. The cluster uses the embedded engine, so it needs neither Docker nor root.
"""

import os
import re
import sys
import time
from pathlib import Path

from recording import COMMENT, TEXT, TIMEOUT_SECONDS, Session, colored, run, save

REPLICAS = 5
NODES = r"node ls --format 'table {{.Hostname}}\t{{.Status}}\t{{.ManagerStatus}}'"
TASKS = r"service ps web -f desired-state=running --format 'table {{.Name}}\t{{.Node}}\t{{.CurrentState}}'"


def wait_for(command: str, pattern: str, count: int) -> list[str]:
    """Repeats a command until `count` lines of its output match `pattern`, and returns that output."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        lines = run(command)
        if sum(bool(re.search(pattern, line)) for line in lines) == count:
            return lines
        time.sleep(0.1)
    sys.exit(f"timed out waiting for {count} lines of `swarmlite {command}` to match {pattern}")


def record(directory: Path) -> Session:
    """Kills the leader, and returns the session."""
    leader = next(line.split()[0] for line in run("dev ls") if " Leader " in line)
    survivor = "manager3" if leader == "manager2" else "manager2"
    os.environ["SWARMLITE_HOST"] = f"unix://{directory}/{survivor}/swarmlite.sock"
    run(f"service create --quiet --no-resolve-image --name web --replicas {REPLICAS} nginx")
    before = wait_for(TASKS, "Running", REPLICAS)
    task = next(line.split()[0] for line in before if leader in line)
    kill = "dev kill leader --containers"
    start = time.monotonic()
    killed = run(kill)
    after = wait_for(TASKS, f"^(?!.*{leader}).*Running", REPLICAS)
    elapsed = time.monotonic() - start
    nodes = wait_for(NODES, "Down +Unreachable|Ready +Leader", 2)
    return [
        *colored(TASKS, before, lost=leader),
        *colored(kill, killed),
        (TEXT, ""),
        (COMMENT, f"# {elapsed:.1f} seconds later"),
        *colored(TASKS, after, new=re.escape(task)),
        *colored(NODES, nodes, lost=leader, new="Leader"),
    ]


if __name__ == "__main__":
    save(Path(__file__), "--engine embedded", record)
