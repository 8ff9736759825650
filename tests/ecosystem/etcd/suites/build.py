"""Builds etcd 3.7, its tools, and the tests of etcd and Kubernetes into target/tools/etcd.

All upstream code arrives as Go modules. Two of them are copied, so that the function that starts etcd in each can be
redirected to the package `outside`. No test is edited.
"""

import json
import shutil
import subprocess
from pathlib import Path

SOURCES = Path(__file__).resolve().parent
OUT = SOURCES.parents[3] / "target/tools/etcd"
# The copy of go.mod that points to the copied modules.
MODFILE = OUT / "go.mod"

ETCD_TESTS = "go.etcd.io/etcd/tests/v3"
KUBERNETES = "k8s.io/apiserver"

PROGRAMS = {
    "etcd": "go.etcd.io/etcd/server/v3",
    "etcdctl": "go.etcd.io/etcd/etcdctl/v3",
    "etcdutl": "go.etcd.io/etcd/etcdutl/v3",
    "benchmark": "go.etcd.io/etcd/v3/tools/benchmark",
    "robust": "./robust",
    "handover": "./handover",
    "bulk": "./bulk",
}

# Upstream packages get `outside` through a file of their own, which leaves their imports as they are.
BRIDGE = """package {package}

import "yadkv/tests/etcd/suites/outside"

var startOutside = outside.Start
"""

# The embedded members still start, because the framework needs them, but no client stays connected to them.
RECONNECT_MEMBERS = """
	urls := startOutside(t, len(c.Members), cfg.WatchProgressNotifyInterval)
	for i, m := range c.Members {
		m.Client.Close()
		m.GRPCURL = urls[i]
		var err error
		if m.Client, err = NewClientV3(m); err != nil {
			t.Fatal(err)
		}
	}
"""


def go(*arguments):
    return subprocess.run(["go", *arguments], cwd=SOURCES, check=True, stdout=subprocess.PIPE).stdout


def copy_module(module, name):
    """Makes a writable copy of a module, which the builds then use in its place."""
    original = json.loads(go("mod", "download", "-json", module))["Dir"]
    copy = OUT / name
    shutil.copytree(original, copy, copy_function=shutil.copyfile)
    for folder in copy.glob("**/"):
        folder.chmod(0o755)
    go("mod", "edit", f"-replace={module}={copy}", MODFILE)
    return copy


def replace(file, start, end, new):
    """Replaces the text from `start` up to the next `end`, which stays."""
    text = file.read_text()
    if text.count(start) != 1:
        raise SystemExit(f"{file} has changed upstream: it must contain {start!r} exactly once")
    first = text.index(start)
    file.write_text(text[:first] + new + text[text.index(end, first) :])


def add_bridge(folder):
    (folder / "outside.go").write_text(BRIDGE.format(package=folder.name))


def redirect_etcd_tests():
    copy = copy_module(ETCD_TESTS, "etcd-tests")
    # This file tests a client library from another module.
    (copy / "integration/cache_test.go").unlink()
    framework = copy / "framework/integration"
    add_bridge(framework)
    launch = "\tc.Launch(t)\n"
    end = "\n\treturn c\n"
    replace(framework / "cluster.go", launch + end, end, launch + RECONNECT_MEMBERS)


def redirect_kubernetes_tests():
    framework = copy_module(KUBERNETES, "kubernetes-tests") / "pkg/storage/etcd3/testserver"
    add_bridge(framework)
    file = framework / "test_server.go"
    replace(file, "\tports, err := getAvailablePorts(2)", "\tclientURL :=", "\tports := []int{0, 0}\n")
    replace(file, "\te, err := embed.StartEtcd(cfg)", "\ttlsConfig, err :=", "")
    replace(file, "e.Server.Cluster().ClientURLs()", ",\n", "startOutside(t, 1, cfg.WatchProgressNotifyInterval)")


def listed_packages(module, name):
    """Returns the packages of a list of tests."""
    lines = (SOURCES / f"{name}.txt").read_text().splitlines()
    return sorted({f"{module}/{line.split()[0]}" for line in lines if line and not line.startswith("#")})


def main():
    for copy in ["etcd-tests", "kubernetes-tests"]:
        if (OUT / copy).exists():
            shutil.rmtree(OUT / copy)
    OUT.mkdir(parents=True, exist_ok=True)
    for name in ["go.mod", "go.sum"]:
        shutil.copyfile(SOURCES / name, OUT / name)
    redirect_etcd_tests()
    redirect_kubernetes_tests()

    flags = [f"-modfile={MODFILE}", "-ldflags=-s -w"]
    for name, package in PROGRAMS.items():
        go("build", *flags, "-o", OUT / "bin" / name, package)
    packages = listed_packages(ETCD_TESTS, "etcd-tests") + listed_packages(KUBERNETES, "kubernetes-tests")
    go("test", *flags, "-vet=off", "-tags=integration", "-c", "-o", f"{OUT}/bin/", *packages)


if __name__ == "__main__":
    main()
