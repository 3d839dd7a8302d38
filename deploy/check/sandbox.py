"""A working directory in which the commands of the guides run, apart from this machine's containers."""

import os
import shutil
import sys
from contextlib import ExitStack, contextmanager

from tools import ROOT, commands, require, run, scratch, wait

TOOLS = """ps podman runc helm kubectl etcd kube-apiserver kube-controller-manager kube-scheduler
    curl openssl ip strip kcat""".split()
# These settings also work inside a container, without systemd or the right to raise limits.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{0}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "{0}/podman"
"""
STORAGE_CONF = '[storage]\ndriver = "vfs"\ngraphroot = "{0}/storage"\nrunroot = "{0}/run"\n'
# Functions are carried from one script to the next.
SHELL = """
docker() { podman "$@"; }
repository=localhost/malachi
touch functions; . ./functions; trap 'declare -f > functions' EXIT
"""


def shell(script):
    return run("timeout 400 bash -euo pipefail -c", SHELL + script)


def follow(guide, heading):
    """Runs the shell blocks under a heading of a guide, and returns their output."""
    output = shell(commands(guide, heading))
    with open("guides.log", "a") as log:
        log.write(f"## {heading}\n{output}")
    return output


def enter(work):
    """Makes `work` the only place where the tools keep state."""
    shutil.copy(ROOT / "Dockerfile", work)
    (work / "deploy").symlink_to(ROOT / "deploy")
    (work / "containers.conf").write_text(CONTAINERS_CONF.format(work))
    (work / "storage.conf").write_text(STORAGE_CONF.format(work))
    os.environ.update(
        KUBECONFIG=f"{work}/kubeconfig",
        CONTAINERS_CONF=f"{work}/containers.conf",
        CONTAINERS_STORAGE_CONF=f"{work}/storage.conf",
        BUILDAH_FORMAT="docker",
        BUILDAH_ISOLATION="chroot",
    )
    run("ip link set lo up")
    # Podman finds its DNS server here, and must not share one with another network namespace.
    os.makedirs("/run/containers", exist_ok=True)
    run("mount -t tmpfs check /run/containers")


def build_image():
    """Returns its name."""
    follow("containers.md", "Build from a local binary")
    return f"localhost/malachi:{run('malachi --version').split()[1]}"


@contextmanager
def workspace(*more_tools):
    """Enters a new directory with the binary that the command line names. Yields an ExitStack."""
    require(*TOOLS, *more_tools)
    if run("ip address show up").strip():
        sys.exit("error: this needs new namespaces; run it through `make`")
    with scratch({"malachi": sys.argv[1]}) as work:
        enter(work)
        with ExitStack() as cleanup:
            yield cleanup
        # Each container's monitor runs `podman container cleanup` as it exits, which creates files again.
        wait(lambda: str(work) not in run("ps -eww -o args"))
