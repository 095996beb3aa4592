"""Measures the agent with one member, and one Consul server, both on disk. Prints one line for each figure."""

import re
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from stage import CONDA, INSTALLED, Stage, request, until

FANOUT = INSTALLED / "bin/fanout"


def output(*command):
    return subprocess.check_output([str(word) for word in command], text=True)


def megabytes(process):
    status = Path(f"/proc/{process.pid}/status").read_text()
    return " / ".join(
        str(int(re.search(rf"{name}:\s+(\d+)", status)[1]) * 1024 // 10**6) for name in ("VmRSS", "VmHWM")
    )


def speed(stage, name):
    for number in 1, 2, 3:
        stage.register(Name="api", ID=str(number), Address=f"10.0.0.{number}", Port=80)
        stage.register(Name="fanout", ID=f"f{number}", Address=f"10.0.0.{number}", Port=80)
    until(lambda: len(stage.addresses("api")) == 3)
    for kind in "A", "SRV":
        queries = stage.write("queries", f"api.service.folkmoot {kind}\n")
        report = output("dnsperf", "-s", "127.0.0.1", "-p", stage.dns, "-d", queries, "-q", 32, "-l", 10)
        assert re.search(r"NOERROR \d+ \(100.00%\)", report), report
        print(f"{name}: {kind} answers a second:", re.search(r"per second:\s+(\d+)", report)[1])
    for count in 1, 1000:
        print(
            f"{name}: {count} blocking queries, median / maximum ms:", output(FANOUT, count, f"127.0.0.1:{stage.http}")
        )


def consul(stage):
    stage.store.kill()
    ports = {"dns": stage.dns, "http": stage.http, "server": stage.port(), "serf_lan": stage.port(), "serf_wan": -1}
    settings = {"ports": ports, "limits": {"http_max_conns_per_client": 5000}, "dns_config": {"use_cache": True}}
    flags = "agent -server -bootstrap -bind=127.0.0.1 -data-dir=consul -domain=folkmoot -log-level=err -config-file"
    stage.start(
        "consul", CONDA / "consul", *flags.split(), stage.write("consul.json", settings), CHECKPOINT_DISABLE="1"
    )
    until(lambda: stage.api("/v1/status/leader").body)
    speed(stage, output(CONDA / "consul", "version").splitlines()[0])


def agent(stage):
    stage.start_agent()
    speed(stage, "agent")
    print("agent: 1000 xDS streams:", output(FANOUT, 1000, f"127.0.0.1:{stage.http}", f"127.0.0.1:{stage.xds}"))


def memory(stage):
    def register(number):
        fields = {"Name": f"service-{number % 1000}", "ID": f"instance-{number}", "Port": 8080, "Tags": ["http"]}
        fields |= {"Address": f"10.1.{number // 250}.{number % 250}", "Meta": {"version": "1.2.3", "team": "shop"}}
        assert request(stage.front, "/v1/agent/service/register", fields).status == 200

    stage.start_agent()
    print("agent: resident / peak MB, idle:", megabytes(stage.agent))
    flags = ["--data-dir=other", "--dns-listen=off", "--xds-listen=off", f"--http-listen=127.0.0.1:{stage.front}"]
    other = stage.start("other", *stage.client, "agent", *flags)
    until(lambda: request(stage.front, "/readyz").status == 200)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(register, range(10_000)))
    until(lambda: stage.metric("instances") == 10_000)
    print("agent: with 10,000 instances of 1,000 services:", megabytes(stage.agent))
    print("agent: if it has also registered all of them:", megabytes(other))
    stage.store.kill()
    stage.stop_agent()
    start = time.monotonic()
    stage.start_agent()
    assert len(stage.addresses("service-7")) == 10
    print(f"agent: seconds from a start without the store to an answer: {time.monotonic() - start:.2f}")
    stage.store.start()
    until(lambda: not stage.metric("view_stale"))
    time.sleep(15)
    print("agent: MB after it has read them all again:", megabytes(stage.agent))


def checks(stage):
    stage.start_agent("--ttl=15")
    _, port = stage.start_backend("http", "web")
    for number in range(1000):
        stage.register(
            Name=f"s{number % 100}", ID=str(number), Check={"HTTP": f"http://127.0.0.1:{port}", "Interval": "5s"}
        )
    until(lambda: sum(bool(one["ServiceID"]) for one in stage.api("/v1/health/state/passing").body) == 1000)
    revision, probes = stage.revision(), stage.metric("probes_total")
    until(lambda: stage.metric("probes_total") >= probes + 5000)
    print("agent: writes during 5,000 runs of 1,000 checks:", stage.revision() - revision)


if __name__ == "__main__":
    subprocess.run(["go", "build", "-trimpath", "-o", FANOUT, "./fanout"], cwd=INSTALLED / "go", check=True)
    for measure in consul, agent, memory, checks:
        with tempfile.TemporaryDirectory() as folder, Stage(Path(folder)) as stage:
            measure(stage)
