"""Takes the place of Docker's client in py-consul's fixtures: a container is a process of CONSUL_BIN."""

import json
import os
import subprocess
from types import SimpleNamespace

from stage import kill, request, until

PORT = 8500
FLAGS = ["-dev", "-node", "own", "-datacenter", "dc1", "-bind", "127.0.0.1", "-enable-script-checks"]


def is_ready():
    response = request(PORT, "/v1/catalog/nodes")
    return response.status == 200 and response.body and response.body[0]["TaggedAddresses"]


class Container:
    def __init__(self, _image, environment, **_settings):
        if "acl" in json.loads(environment["CONSUL_LOCAL_CONFIG"]):
            raise NotImplementedError("the ACL API is left out")
        self.attrs = {"NetworkSettings": {"Ports": {f"{PORT}/tcp": [{"HostPort": PORT}]}}}
        self.process = subprocess.Popen([os.environ["CONSUL_BIN"], "agent", *FLAGS])

    def reload(self):
        # The fixtures would wait for only 10 s.
        until(is_ready)

    def logs(self):
        """Returns nothing, because pytest captures the output."""
        return b""

    def stop(self):
        kill(self.process)

    remove = stop


class DockerClient:
    containers = SimpleNamespace(run=Container)


from_env = DockerClient
