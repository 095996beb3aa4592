"""The two servers, and the run of one case on one of them."""

import asyncio
import json
import random
import re
from urllib.parse import quote

from stage import Response, harness, request, until
from table import ById, Observation

HOST = harness.HOST
KEY_PREFIX = "kv/"
REGISTER = "agent/service/register"
SUBJECT = re.compile(r"kv|txn|agent/check/\w+|agent/service/(register|deregister|maintenance)|\w+/\w+")
LISTS = ("body", "Checks", "Results", "Errors")
ARBITRARY = {
    "What": r".+",
    "CreateIndex": r"[1-9]\d*",
    "ModifyIndex": r"[1-9]\d*",
    "ID": r"[0-9a-f-]{36}",
    "id": r"[0-9a-f-]{36}",
    "DNSPort": r"\d+",
    "DNSAddrs": r"\['tcp://[\d.:]+', 'udp://[\d.:]+'\]",
    "NodeID": r"[0-9a-f-]{36}",
    "ContentHash": r"[0-9a-f]+",
    "X-Consul-Contenthash": r"[0-9a-f]+",
    "X-Consul-Index": r"[1-9]\d*",
    "X-Consul-Lastcontact": r"\d+",
}
"""Fields whose values also differ between two Consuls. Only their type and their form are compared."""


class UnexpectedResponse(Exception):
    """A read that a case depends on has failed."""


async def read_head(reader):
    """Returns the words of the first line of an HTTP message, and its headers."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        name = name.title()
        headers[name] = f"{headers[name]},{value}" if name in headers else value.strip()
    return first.split(), headers


class Http:
    """A client that keeps its connections. A library would take more CPU time than both servers."""

    def __init__(self, port, root):
        self.port = port
        self.root = root
        self.idle = []

    async def send(self, method, path, body=b""):
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.idle = [(reader, writer) for reader, writer in self.idle if not reader.at_eof()]
        reader, writer = self.idle.pop() if self.idle else await asyncio.open_connection(HOST, self.port)
        head = f"{method} {self.root}{path} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(content)}\r\n\r\n"
        try:
            writer.write(head.encode() + content)
            words, headers = await read_head(reader)
            data = b"" if method == "HEAD" else await self.read_body(reader, headers)
        except BaseException:
            writer.close()
            raise
        if headers.get("Connection") == "close":
            writer.close()
        else:
            self.idle.append((reader, writer))

        is_json = data and "json" in headers.get("Content-Type", "")
        return Response(int(words[1]), json.loads(data) if is_json else data.decode("latin-1"), headers)

    async def read(self, path):
        """Sends a GET that must succeed."""
        response = await self.send("GET", path)
        if response.status != 200:
            raise UnexpectedResponse(path, response.status, response.body)
        return response

    @staticmethod
    async def read_body(reader, headers):
        if "Transfer-Encoding" not in headers:
            return await reader.readexactly(int(headers.get("Content-Length", 0)))
        data = b""
        while size := int(await reader.readline(), 16):
            data += await reader.readexactly(size)
            await reader.readline()
        await reader.readline()
        return data


class Consul(Http):
    def __init__(self, stage, binary):
        super().__init__(stage.port(), "/v1/")
        self.dns = stage.port()
        ports = {"http": self.port, "dns": self.dns, "server": stage.port(), "serf_lan": stage.port()}
        settings = {
            "ports": ports | {"serf_wan": -1, "grpc": -1},
            "limits": {"http_max_conns_per_client": 5000},
            "connect": {"enabled": False},
            # By default, a new output reaches the catalog at a random time.
            "check_update_interval": "0s",
        }
        flags = ["-dev", "-node=n1", "-datacenter=default", "-log-level=err"]
        file = stage.write("consul.json", settings)
        stage.start("consul", binary, "agent", *flags, "-config-file", file, CHECKPOINT_DISABLE="1", GOGC="400")

    def is_ready(self):
        response = request(self.port, "/v1/health/service/consul")
        return response.status == 200 and response.body and response.body[0]["Node"]["TaggedAddresses"]

    async def put_key(self, key, value):
        await self.send("PUT", f"kv/{quote(key)}", value)

    async def delete_key(self, key):
        await self.send("DELETE", f"kv/{quote(key)}")


class Agent(Http):
    """`put_key` and `delete_key` write through the store, and return when the agent has the change."""

    def __init__(self, stage, *flags):
        super().__init__(stage.http, "/v1/")
        self.dns = stage.dns
        self.store = Http(stage.client_port, "/v3/kv/")
        # With this much memory, no probe is postponed for lack of a turn.
        stage.start_agent("--dns-domain=consul", f"--kv-prefix={KEY_PREFIX}", f"--max-memory-bytes={4 << 30}", *flags)

    async def put_key(self, key, value):
        put = await self.store.send("POST", "put", {"key": harness.b64(KEY_PREFIX + key), "value": harness.b64(value)})
        revision = int(put.body["header"]["revision"])
        while index_of(await self.send("GET", f"kv/{quote(key)}?consistent")) < revision:
            await asyncio.sleep(0.01)

    async def delete_key(self, key):
        await self.store.send("POST", "deleterange", {"key": harness.b64(KEY_PREFIX + key)})
        await self.send("GET", f"kv/{quote(key)}?consistent")


def start_pair(stage, binary, flags, is_control):
    """In a control run, a second Consul takes the place of the agent."""
    consul = Consul(stage, binary)
    until(consul.is_ready)
    if not is_control:
        return consul, Agent(stage, *flags)
    second = Consul(stage, binary)
    until(second.is_ready)
    return consul, second


def index_of(response):
    return int(response.headers.get("X-Consul-Index", 0))


def id_of(element, position):
    if "Behavior" in element:
        return element["ID"]
    if "Service" in element:
        return f"{element['Node']['Node']}/{element['Service']['ID']}"
    if "ServiceID" in element:
        return f"{element['Node']}/{element.get('CheckID') or element['ServiceID']}"
    # Keys, nodes and the results of a transaction have an order.
    return position


def normalized(value, name=""):
    """Removes arbitrary values, and the order of instances and checks."""
    if isinstance(value, dict):
        return {key: normalized(inner, key) for key, inner in value.items()}
    if isinstance(value, list) and name in LISTS and all(isinstance(one, dict) for one in value):
        by_id = ById({id_of(one, at): normalized(one) for at, one in enumerate(value)})
        return by_id if len(by_id) == len(value) else value
    if name in ARBITRARY and re.fullmatch(ARBITRARY[name], str(value)):
        return f"a valid {type(value).__name__}"
    return value


def subject_of(path):
    return SUBJECT.match(path)[0]


def result_of(path, response):
    """Returns the body of a response in the form in which it is compared."""
    subject = subject_of(path)
    body = normalized(response.body, "body")
    if subject == "catalog/services":
        return {name: sorted(tags) for name, tags in body.items()}
    if subject == "catalog/node" and body:
        body["Services"] = ById(body["Services"])
        body["Services"].get("consul", {}).pop("Port", None)
    return ById(body) if subject in ("agent/services", "agent/checks") else body


class Run:
    """A case on one side. Both sides draw the same random numbers, so no draw may depend on an answer."""

    def __init__(self, side, seed):
        self.side = side
        self.random = random.Random(seed)
        self.name = f"s{seed}"
        self.observations = []
        self.situations = set()
        """Situations of the table that apply to the rest of this case."""
        self.instances = {}
        """The tags of each registered id."""
        self.sessions = []
        self.undo = []
        """The requests that remove everything else that the case has created."""

    def pick(self, *choices):
        return self.random.choice(choices)

    def some(self, **choices):
        """Returns about half of the fields, each with one of its values."""
        return {name: self.pick(*values) for name, values in choices.items() if self.pick(True, False)}

    def note(self, subject, value, request="", situations=()):
        self.observations.append(Observation(subject, value, request, self.situations | set(situations)))

    async def call(self, method, path, body=b"", situations=()):
        """Sends a request, and notes its response."""
        response = await self.side.send(method, path, body)
        subject = subject_of(path)
        value = {"status": response.status}
        if response.status == 200 or subject == "kv":
            value |= {name: text for name, text in response.headers.items() if name.startswith(("X-Consul", "X-Cache"))}
        value |= {name: response.headers[name] for name in ("Location", "Allow") if name in response.headers}
        value = normalized(value)
        if response.status in (200, 409) and response.body != "":
            value |= {"body": result_of(path, self.with_numbers(response)), "type": type(response.body).__name__}
        if response.status == 200 and subject == "session/create":
            self.sessions.append(response.body["ID"])
        self.note(subject, value, f"{method} {path} {body or ''}", situations)
        return response

    def with_numbers(self, response):
        """Replaces the random id of each session with its number in this case."""
        text = json.dumps(response.body)
        for number, id in enumerate(self.sessions):
            text = text.replace(id, f"session {number}")
        return response._replace(body=json.loads(text))

    async def register(self, definition, query=""):
        """Returns whether the registration was accepted."""
        fields = {name.lower(): value for name, value in definition.items()}
        id = fields.get("id") or fields["name"]
        tags = fields.get("tags") or []
        if self.instances.get(id, tags) != tags:
            self.situations.add("after a change of tags")
        self.instances[id] = tags
        return (await self.call("PUT", REGISTER + query, definition)).status == 200

    async def clean_up(self):
        for id in self.sessions:
            await self.side.send("PUT", f"session/destroy/{id}")
        for undo in self.undo:
            await self.side.send(*undo)
        while self.instances:
            id, _ = self.instances.popitem()
            await self.side.send("PUT", f"agent/service/deregister/{quote(id)}")
