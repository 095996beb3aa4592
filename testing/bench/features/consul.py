"""Consul as a peer."""

import contextlib
import http.client
import json
import os

from cases import Bench
from harness import HOST, until


class Consul:
    """A Consul server in memory, from the program that $CONSUL names. It ends with the measurement."""

    def __init__(self, bench: Bench) -> None:
        self.http = bench.site.port()
        self.dns = bench.site.port()
        ports = {"http": self.http, "dns": self.dns, "server": bench.site.port(), "serf_lan": bench.site.port()}
        settings = {
            "ports": ports | {"serf_wan": -1, "grpc": -1},
            # consul-template keeps one request open for each service.
            "limits": {"http_max_conns_per_client": 2 * bench.size + 100},
            "domain": "folkmoot",
            "dns_config": {"use_cache": True},
            "disable_update_check": True,
            "log_level": "warn",
        }
        (bench.site.folder / "consul.json").write_text(json.dumps(settings))
        bench.serve(self.http, os.environ["CONSUL"], "agent", "-dev", "-bind", HOST, "-config-file", "consul.json")
        # Consul refuses writes until it has elected itself.
        until(lambda: self._put("/v1/kv/ready", ""))

    def register(self, node: str, service: str, host: str, port: int) -> None:
        instance = {"ID": f"{service}-{port}", "Service": service, "Port": port}
        assert self._put("/v1/catalog/register", json.dumps({"Node": node, "Address": host, "Service": instance}))

    def _put(self, path: str, body: str) -> bool:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.http)) as connection:
            connection.request("PUT", path, body)
            return connection.getresponse().status == http.client.OK
