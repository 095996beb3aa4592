"""Starts empty registries on loopback: Distribution, pypiserver, Verdaccio, and stand-ins for the others."""

import json
import secrets
import socket
import threading

from commands import ROOT, run
from harness import HOST, until
from publishing.clients import request
from stand_ins import StandIns

USER = "maintainer"
START_SECONDS = 300


class Registries:
    """The processes end with the site. `variables` points scripts/publish at them, with new tokens and keys."""

    def __init__(self, site):
        self.site = site
        self.token = secrets.token_hex(16)
        self.tools = run(ROOT / "scripts/setup", "which-publish-tools", CI="1").strip()
        self.gnupg = site.folder / "gnupg"
        self.served = site.folder / "served"
        self.variables = self.keys() | self.oci() | self.pypi() | self.npm() | self.stand_ins()

    def write(self, name, content):
        file = self.site.folder / name
        file.write_text(content if isinstance(content, str) else json.dumps(content))
        return file

    def start(self, port, program, *arguments):
        self.site.spawn(program, *arguments, log=self.site.folder / f"{program}.log")
        until(lambda: socket.create_connection((HOST, port)), START_SECONDS).close()
        return f"http://{HOST}:{port}"

    def keys(self):
        self.gnupg.mkdir(mode=0o700)
        gpg = ["gpg", "--batch", "--homedir", self.gnupg, "--passphrase", ""]
        self.site.callback(run, "gpgconf", "--homedir", self.gnupg, "--kill", "all")
        run(*gpg, "--quick-generate-key", "Rehearsal", "ed25519", "sign")
        run(f"{self.tools}/cosign", "generate-key-pair", cwd=self.site.folder, COSIGN_PASSWORD="")
        return {
            "SIGNING_KEY": run(*gpg, "--armor", "--export-secret-keys"),
            # A real release has a certificate of Sigstore in place of this key, and an entry in its public log.
            "COSIGN_KEY": "env://REHEARSAL_KEY",
            "REHEARSAL_KEY": (self.site.folder / "cosign.key").read_text(),
            "COSIGN_PASSWORD": "",
            "COSIGN_USE_SIGNING_CONFIG": "false",
            "COSIGN_TLOG_UPLOAD": "false",
        }

    def oci(self):
        port = self.site.port()
        users = self.write("oci-users", run("htpasswd", "-nbB", USER, self.token))
        config = {
            "version": "0.1",
            "http": {"addr": f"{HOST}:{port}"},
            "storage": {"filesystem": {"rootdirectory": str(self.site.folder / "oci")}},
            "auth": {"htpasswd": {"realm": "rehearsal", "path": str(users)}},
        }
        url = self.start(port, "docker-registry", "serve", self.write("oci.yaml", config))
        return {"OCI_URL": f"{url}/folkmoot", "GITHUB_ACTOR": USER}

    def pypi(self):
        port = self.site.port()
        users = self.write("pypi-users", run("htpasswd", "-nb", "__token__", self.token))
        (self.site.folder / "pypi").mkdir()
        flags = [f"--interface={HOST}", f"--port={port}", f"--passwords={users}", "--disable-fallback"]
        url = self.start(port, "pypi-server", "run", *flags, "--hash-algo=sha256", "pypi")
        return {"PYPI_URL": f"{url}/simple", "PYPI_UPLOAD_URL": url, "PYPI_TOKEN": self.token}

    def npm(self):
        port = self.site.port()
        config = {
            "storage": "npm",
            "max_body_size": "200mb",
            "auth": {"htpasswd": {"file": "npm-users"}},
            "packages": {"**": {"access": "$all", "publish": "$authenticated"}},
        }
        url = self.start(port, "verdaccio", "--config", self.write("npm.yaml", config), "--listen", f"{HOST}:{port}")
        user = json.dumps({"name": USER, "password": self.token}).encode()
        login = request(f"{url}/-/user/org.couchdb.user:{USER}", "PUT", user, content_type="application/json")
        return {"NPM_URL": url, "NPM_TOKEN": json.loads(login)["token"], "NPM_CONFIG_PROVENANCE": "false"}

    def stand_ins(self):
        server = self.site.enter_context(StandIns(self.served, self.token, self.gnupg))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.site.callback(server.shutdown)
        addresses = ["MAVEN_UPLOAD_URL", "CRATES_URL", "CRATES_UPLOAD_URL", "GEMS_URL", "GITHUB_API_URL"]
        return {
            **dict.fromkeys(addresses, server.url),
            **dict.fromkeys(["MAVEN_TOKEN", "CRATES_TOKEN", "GEMS_TOKEN", "GITHUB_TOKEN"], self.token),
            "MAVEN_URL": f"{server.url}/maven",
            "GITHUB_REPOSITORY": "folkmoot/folkmoot",
            "GITHUB_SHA": run("git", "rev-parse", "HEAD").strip(),
            # gh uses plain HTTP only for this name, and only on port 80, so a proxy supplies the port.
            "GITHUB_SERVER_URL": "http://github.localhost",
            "GH_TELEMETRY": "false",
            "HTTP_PROXY": server.url,
            "NO_PROXY": HOST,
        }
