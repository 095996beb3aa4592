"""Follows docs/guides/providers.md: reads its examples, and logs in as a person does, in a terminal or the console."""

import html
import http.cookiejar
import json
import re
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from issuer import start_with_file

from harness import HANG_SECONDS, ROOT, until

ISSUER_NAME = "staff"
CONSOLE_ORIGIN = "https://store.example.com:2379"
REDIRECT_PORT = 18379
FORMS_MAX = 3


class Refused(Exception):
    """The provider or the member has refused a login."""


def example(heading, language="yaml", page="providers.md"):
    """Returns the first code block of this language in a section of a guide."""
    text = (ROOT / "docs/guides" / page).read_text()
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)[1]


class Cluster:
    """A member with an issuers file from a guide, in which only the provider's origin is replaced."""

    def __init__(self, site, issuers_file, provider_origin):
        local_file, count = re.subn(r"issuer: https://[\w.]+", f"issuer: {provider_origin}", issuers_file)
        assert count == 1
        [self.member] = start_with_file(site, local_file)
        self.redirect_port = site.port()

    def localize(self, text):
        """Points the guide's redirect URIs at this cluster."""
        text = text.replace(f":{REDIRECT_PORT}/", f":{self.redirect_port}/")
        return text.replace(CONSOLE_ORIGIN, self.member.url)


class Browser:
    """Keeps cookies, follows redirects, and fills in forms for a person whose password is their name."""

    def __init__(self, person):
        self.person = person
        # Browsers treat the loopback address as secure.
        self.cookies = http.cookiejar.CookieJar(http.cookiejar.DefaultCookiePolicy(secure_protocols=["http"]))
        without_proxy = urllib.request.ProxyHandler({})
        self.opener = urllib.request.build_opener(without_proxy, urllib.request.HTTPCookieProcessor(self.cookies))

    def fetch(self, url, body=None, **headers):
        """Returns the final URL and its content."""
        request = urllib.request.Request(url, body and body.encode(), headers)
        try:
            with self.opener.open(request, timeout=HANG_SECONDS) as response:
                return response.url, response.read().decode()
        except urllib.error.HTTPError as error:
            raise Refused(error.read().decode()) from None

    def log_in(self, url):
        """Submits each form of the provider, and returns the URL of the first page without one."""
        url, page = self.fetch(url)
        for _ in range(FORMS_MAX):
            form = re.search(r'<form[^>]* action="([^"]*)"', page)
            if not form:
                return url

            hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))
            fields = hidden | {"username": self.person, "password": self.person}
            action = urllib.parse.urljoin(url, html.unescape(form[1]))
            url, page = self.fetch(action, urllib.parse.urlencode(fields))
        raise Refused(page)


class Terminal:
    """A person who has run `folkmoot login`. Without a browser on the machine, that uses the device flow."""

    def __init__(self, cluster, person, has_browser=True):
        self.site = cluster.member.site
        self.folder = Path(tempfile.mkdtemp(dir=self.site.folder))
        self.contexts = self.folder / "contexts.json"
        self.env = {"FOLKMOOT_CONTEXTS_FILE": str(self.contexts)}
        self.env |= {"BROWSER": "true"} if has_browser else {"SSH_CONNECTION": "remote"}

        flags = [f"--redirect-port={cluster.redirect_port}"] if has_browser else []
        login, log = self.spawn("login", f"--endpoints={cluster.member.url}", *flags)

        def printed_url():
            return re.search(r"(?m)^ +(http\S+)\n", log.read_text())

        until(lambda: printed_url() or login.poll() is not None)
        if url := printed_url():
            assert ("redirect_uri=" in url[1]) == has_browser
            Browser(person).log_in(url[1])
        if login.wait(HANG_SECONDS) != 0:
            raise Refused(log.read_text())

    def spawn(self, command, *words):
        """Starts a command, and returns its process and the path of its output."""
        log = self.folder / f"{command}.log"
        timeout = f"--command-timeout={HANG_SECONDS}s"
        return self.site.spawn(self.site.folkmoot, timeout, command, *words, log=log, env=self.env), log

    def run(self, *words, fails=False):
        return self.site.run(f"--command-timeout={HANG_SECONDS}s", *words, fails=fails, env=self.env)

    def expire(self):
        """Makes the saved ID token look old."""
        self.contexts.write_text(re.sub(r'("received.at": *)\d+', r"\g<1>0", self.contexts.read_text()))

    def identity(self):
        """Returns the user and its roles."""
        caller = json.loads(self.run("whoami", "--write-out=json"))
        return caller["user"], caller["roles"]


class Console:
    """A person who has logged in to the console. Makes the calls of its page, which tools/console/web/tests runs in Chromium."""

    def __init__(self, cluster, person):
        self.origin = cluster.member.url
        self.browser = Browser(person)

        provider_url = self.call("login-start", issuer=ISSUER_NAME, folder="/console/")
        _, query = self.browser.log_in(provider_url).split("?", 1)
        self.key = self.call("login-finish", issuer=ISSUER_NAME, query=query)

    def call(self, name, **arguments):
        _, body = self.browser.fetch(f"{self.origin}/console/api/{name}", json.dumps(arguments), Origin=self.origin)
        return json.loads(body)

    def expire(self):
        """Drops the login, and keeps the cookie that renews it."""
        [login] = [cookie for cookie in self.browser.cookies if re.fullmatch(r"folkmoot-\d+", cookie.name)]
        self.browser.cookies.clear(login.domain, login.path, login.name)

    def renew(self):
        """Renews the login if that is due, and returns the seconds until the next renewal."""
        return self.call("login-renew", key=self.key) / 1000
