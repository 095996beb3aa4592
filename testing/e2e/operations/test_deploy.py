"""Renders and validates the files of deploy/. test_deploy_nightly.py runs them."""

import base64
import json
import re
import textwrap
from types import SimpleNamespace

import pytest
from harness import FOLKMOOT, ROOT, until
from deployment import CHART, Kubernetes, Machine, release, run, tool
from member_calls import console

FEATURES = (
    "--set=agent.enabled=true,agent.tokenSecret=tokens,monitoring.dashboard=true,importArgs={--follow},"
    "backup.restoreIfEmpty=true,backup.abandonHistory=old,auth.serviceAccounts.enabled=true,"
    "backup.to=s3://b/p,backup.credentialsSecret=s3,backup.keySecret=key,backup.claim=backups,storage.className=fast"
)
LINKS = (
    "--set=links.fromKubernetes.enabled=true,links.fromKubernetes.kubernetesNamespace=kube-public,"
    "links.fromKubernetes.namespace=pods,links.toKubernetes.enabled=true,"
    "links.toKubernetes.kubernetesNamespace=default,links.toKubernetes.services={db}"
)
STAFF = {
    "name": "staff",
    "issuer": "https://127.0.0.1:1",
    "client-id": "console",
    "max-users": 2000,
    "rules": [{"claims": {"groups": 'a: "b" & $(c)'}, "roles": ["root"]}],
}


def render(*flags):
    required = "--set=image.repository=image,backup.to=none"
    return run(tool("helm"), "template", "store", CHART, "--namespace=default", required, *flags)


@pytest.mark.parametrize("name", ["folkmoot", "folkmoot-agent"])
def test_make_install_gives_a_valid_and_hardened_unit(site, name):
    run("make", "-C", ROOT, "install", f"BINARY={FOLKMOOT}", f"PREFIX={site.folder}")
    unit = site.folder / f"lib/systemd/system/{name}.service"
    # An unknown key is only a warning.
    assert "folkmoot" not in site.run("verify", unit, program="systemd-analyze")
    run("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def test_the_archive_and_the_deb_come_with_checksums_and_an_sbom(tmp_path):
    release(tmp_path, "archive", "deb", "sbom", "sums")
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=tmp_path).count(": OK") == 3
    run("tar", "-xf", *tmp_path.glob("*.tar.gz"), "--strip-components=1", cwd=tmp_path)
    assert run(tmp_path / "bin/folkmoot", "--version") == run(FOLKMOOT, "--version")
    assert "libc6 (>= " in run("dpkg-deb", "--field", *tmp_path.glob("*.deb"), "Depends")
    names = {part["name"] for part in json.loads(next(tmp_path.glob("*.cdx.json")).read_text())["components"]}
    assert names >= {"raft", "librocksdb-sys", "svelte"} and not names & {"pyo3", "proptest", "prettier"}


def test_the_binary_has_every_setting_that_a_deployment_uses(site):
    helps = site.run("help", "--all")
    helps += "".join(site.run(command, "--help") for command in ("serve", "agent", "import", "link"))
    text = render(FEATURES, LINKS) + run(tool("docker-compose"), "--file", ROOT / "deploy/compose.yaml", "config")
    text += "".join((ROOT / "deploy/systemd" / name).read_text() for name in ("folkmoot.env", "folkmoot.service"))
    used = {name.lower().replace("_", "-") for name in re.findall(r'(?:- "?--|FOLKMOOT_)([-\w]+)', text)}
    assert len(used) > 30 and not used - set(re.findall(r"--([-\w]+)", helps))


@pytest.mark.parametrize(
    "value, error",
    [
        ("replicas=2", "replicas"),
        ("image.digest=latest", "digest"),
        ("backup.restoreIfEmpty=true", "set backup.to"),
        ("backup.to=", "or to none to decline them"),
        ("backup.too=s3://b", "too"),
        ("tls.crl=revoked.pem", "crl"),
        ("tls.clients=server,tls.crl=-----BEGIN X509 CRL-----", "tls.crl has no effect"),
        ("backup.to=file:///var/backups/folkmoot", "set backup.claim"),
        ("agent.enabled=true", "tokenSecret is required"),
        ("auth.serviceAccounts.enabled=true", "set auth.serviceAccounts.rules"),
        ("auth.serviceAccounts.rules[0].roles={root}", "claims"),
        ("auth.issuers[0].clientId=console", "clientId"),
        ("links.fromKubernetes.enabled=true", "set links.fromKubernetes.kubernetesNamespace"),
        ("links.toKubernetes.enabled=true,links.toKubernetes.kubernetesNamespace=a", "set links.toKubernetes.services"),
    ],
)
def test_the_chart_refuses_wrong_values(value, error):
    with pytest.raises(OSError, match=f"(?s)Error: .*{error}"):
        render("--set", value)


def test_another_chart_depends_on_this_one_as_the_guide_shows(site):
    machine = Machine(site)
    (site.folder / "folkmoot").symlink_to(ROOT)
    section = (ROOT / "docs/guides/chart.md").read_text().partition("## Use it as a dependency")[2].partition("\n## ")[0]
    for name, content in re.findall(r"```yaml\n# (\S+)\n(.*?)```", section, re.S):
        machine.write(f"shop/{name}", content)

    machine.run(tool("helm"), "dependency", "update", "shop")
    text = machine.run(tool("helm"), "template", "shop", "shop", "--namespace=default")

    assert "value: http://shop-folkmoot-0.shop-folkmoot-members.default.svc.cluster.local:2379," in text
    assert "{ name: shop-folkmoot-passwords, key: root }" in text
    assert "kind: Secret\nmetadata:\n  name: shop-folkmoot-passwords\n" in text


def test_the_console_needs_no_copy_of_root_and_the_guide_revokes_one(site):
    guide = (ROOT / "docs/guides/chart.md").read_text()
    script = re.search(r"```bash\n(.*?)```", guide.partition("### Revoke a certificate")[2], re.S)[1]
    for name, data in re.findall(r"name: store-folkmoot-(\S+)\n(?:  .*\n)*data: (\{.*\})", render()):
        for entry, content in json.loads(data).items():
            (site.folder / f"{name}.{entry}").write_bytes(base64.b64decode(content))
    (site.folder / "old.crt").write_bytes((site.folder / "root.tls.crt").read_bytes())
    tools = 'kubectl() { entry=${5##*.}; base64 -w0 "client-ca.tls.${entry%?}"; }; helm() { :; }'
    site.run("-ec", f"{tools}\n{script}", program="bash")
    text = render("--set=tls.clients=mutual", f"--set-file=tls.crl={site.folder / 'revoked.pem'}")
    assert "--client-crl-file=/etc/folkmoot/revoked/crl.pem" in text

    (site.folder / "password").write_text("secret")
    (site.folder / "users.json").write_text(json.dumps({"root": {"password-file": "password"}}))
    member = site.member()
    url = f"https://localhost:{member.endpoint.rpartition(':')[2]}"
    flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--auth-file=users.json"]
    flags += ["--cert-file=server.tls.crt", "--key-file=server.tls.key", "--trusted-ca-file=server.ca.crt"]
    flags += ["--client-cert-auth"]
    pod = {"FOLKMOOT_ENDPOINTS": url, "FOLKMOOT_CACERT": "root.ca.crt"}
    pod |= {"FOLKMOOT_CERT": "root.tls.crt", "FOLKMOOT_KEY": "root.tls.key"}
    member.launch(*flags)
    until(lambda: "User: root" in site.run("whoami", env=pod))

    # In the pod, the console has the certificate of root, but a browser gets nothing from it.
    address = site.address()
    site.spawn(FOLKMOOT, "console", f"--listen={address}", log=site.folder / "console.log", env=pod)
    browser = SimpleNamespace(url=f"http://{address}")
    _, cookie = until(lambda: console(browser, "login", {"user": "root", "password": "secret"}))
    assert console(browser, "cluster/status", {}, cookie)[0]["members"]
    with pytest.raises(OSError, match="401"):
        console(browser, "cluster/status", {})

    passwd = f"echo new | {FOLKMOOT} user passwd root --interactive=false"
    assert "certificate for root still logs in" in site.run("-c", passwd, program="sh", env=pod)
    member.stop()
    (site.folder / "crl.pem").write_text(json.loads(re.search(r"crl.pem: (.*)", text)[1]))
    member.launch(*flags, "--client-crl-file=crl.pem")
    as_server = pod | {"FOLKMOOT_CERT": "server.tls.crt", "FOLKMOOT_KEY": "server.tls.key"}
    until(lambda: site.run("auth", "status", env=as_server))
    assert "revoked" in site.run("whoami", env=pod, fails=True).lower()


def with_issuers(*issuers):
    return f"--set-json=auth.issuers={json.dumps(issuers)}"


def annotation(text, name):
    return json.JSONDecoder().raw_decode(text.partition(f'"folkmoot/{name}":')[2])[0]


def test_issuers_reach_the_member_unchanged_and_a_change_starts_a_rollout(site):
    text = render(with_issuers(STAFF))
    assert json.loads(annotation(text, "issuers")) == {"issuers": [STAFF]}
    (site.folder / "issuers.json").write_text(annotation(text, "issuers"))
    member = site.member().start("--issuers-file=issuers.json")
    assert member.call("folkmoot/logins/issuers")["issuers"][0]["name"] == "staff"

    assert annotation(text, "members") != annotation(render(with_issuers(STAFF | {"max-users": 1})), "members")
    with pytest.raises(OSError, match="set auth.enabled"):
        render(with_issuers(STAFF), "--set=auth.enabled=false")
    with pytest.raises(OSError, match="name=k8s"):
        render(FEATURES, with_issuers(STAFF | {"name": "k8s"}))


def test_the_chart_sets_the_user_limit_for_service_accounts():
    text = render(FEATURES, "--set=auth.serviceAccounts.maxUsers=5000")
    assert '"max-users":5000,' in annotation(text, "issuers")


def test_the_defaults_and_the_values_of_an_older_chart_trust_no_issuer():
    agents = "--set=agent.enabled=true,agent.tokenSecret=tokens,generateSecrets=false"
    text = render(agents)
    assert "issuers" not in text and "serviceAccountToken" not in text
    assert render(agents, "--set=auth.issuers=null,auth.serviceAccounts=null") == text


def test_an_agent_with_a_service_account_holds_no_other_login():
    agents = [FEATURES, "--set=tls.clients=server", "--show-only=templates/agents.yaml"]
    other_logins = ["store-folkmoot-passwords", "secretName: store-folkmoot-agent,"]
    text = render(*agents)
    assert "serviceAccountToken" in text and not any(login in text for login in other_logins)
    text = render(*agents, "--set=auth.serviceAccounts.agent=false")
    assert "serviceAccountToken" not in text and all(login in text for login in other_logins)


def test_the_defaults_and_the_values_of_an_older_chart_need_no_secret_for_links():
    text = render("--set=generateSecrets=false")
    assert "from-kubernetes" not in text and "to-kubernetes" not in text
    assert render("--set=generateSecrets=false,links=null") == text


def link_permissions(users):
    """Returns the prefixes that each link's user may read, and those that it may write."""
    users = json.loads(users)
    names = "from-kubernetes", "to-kubernetes"
    return [(users[name].get("read", []), users[name].get("readwrite", [])) for name in names]


def test_a_link_has_only_its_own_permissions_and_none_while_it_is_disabled():
    assert link_permissions(annotation(render(LINKS), "users")) == [
        ([], [".folkmoot/links/from-kubernetes/", "services/pods/"]),
        (["services/default/"], [".folkmoot/links/to-kubernetes/"]),
    ]

    text = render(LINKS, "--set=links.fromKubernetes.enabled=false,links.toKubernetes.enabled=false")
    assert link_permissions(annotation(text, "users")) == [([], [])] * 2
    assert "endpointslices" not in text


def test_agents_and_links_get_their_permissions_within_their_environments():
    agent = "--set=agent.enabled=true,agent.tokenSecret=tokens,agent.environment=prod"
    text = render(LINKS, agent, "--set=links.fromKubernetes.environment=test")

    users = annotation(text, "users")
    prod, test = ".folkmoot/environments/prod/", ".folkmoot/environments/test/"
    assert json.loads(users)["agent"]["read"] == [f"{prod}services/default/", f"{prod}services/default.nodes/"]
    assert link_permissions(users) == [
        ([], [f"{test}.folkmoot/links/from-kubernetes/", f"{test}services/pods/"]),
        (["services/default/"], [".folkmoot/links/to-kubernetes/"]),
    ]
    assert re.findall(r"- --environment=(.*)", text) == ["prod", "test"]


def test_prometheus_logs_in_as_the_chart_tells_it_to(site):
    text = render("--set=monitoring.prometheus=true")
    assert "scheme: https" in text and "password: { name: store-folkmoot-passwords, key: prometheus }" in text
    passwords = dict(re.findall(r'^  (root|agent|prometheus): "(.*)"', text, re.M))
    for user, password in passwords.items():
        (site.folder / user).write_bytes(base64.b64decode(password))
    (site.folder / "users.json").write_text(annotation(text, "users").replace("/etc/folkmoot/passwords/", ""))
    data = json.loads(re.search(r"name: store-folkmoot-server\n(?:  .*\n)*data: (\{.*\})", text)[1])
    for entry, content in data.items():
        (site.folder / entry).write_bytes(base64.b64decode(content))

    port = site.port()
    listeners = re.search(r"--listen-metrics-urls=.*", text)[0].replace("0.0.0.0:2381", f"127.0.0.1:{port}")
    member = site.member().start(listeners, "--auth-file=users.json", "--cert-file=tls.crt", "--key-file=tls.key")
    member.run("registry", "expect", "payments", "--min=2", "--user=root", "--password-file=root")
    member.run("put", "services/default/payments/a", '{"Addr": "a:1"}', "--user=root", "--password-file=root")

    login = f"--user prometheus:{(site.folder / 'prometheus').read_text()} --cacert {site.folder}/ca.crt".split()
    route = ["--noproxy", "*", "--connect-to", "::127.0.0.1:"]
    until(lambda: "payments" in run("curl", "-fsS", *login, *route, f"https://store-folkmoot:{port}/metrics"))
    assert "payments" not in run("curl", "-fsS", *route, f"http://store-folkmoot:{port}/metrics")


def test_clients_need_a_login_or_a_certificate_by_default():
    assert "--auth-file=" in (text := render()) and "--client-cert-auth" not in text
    assert "--client-cert-auth" in render("--set=auth.enabled=false")


def test_large_numbers_reach_the_member_unchanged():
    assert '"--quota-backend-bytes=8589934592"' in render("--set-json=settings.quota-backend-bytes=8589934592")


def test_the_alerts_of_the_chart_select_its_own_members(tmp_path):
    text = render("--set=monitoring.prometheus=true", "--show-only=templates/monitoring.yaml")
    assert set(re.findall(r'(?:job="|replacement: )([-/\w]+)', text)) == {"default/store-folkmoot"}
    (tmp_path / "rules").write_text(textwrap.dedent(text.rpartition("\nspec:\n")[2]))
    count = (ROOT / "deploy/alerts.yaml").read_text().count("- alert:") + 1
    assert f" {count} rules" in run("promtool", "check", "rules", tmp_path / "rules")


@pytest.mark.parametrize("failing", ["nothing", "--version", "moving", "--fence", "wait", "scale", "delete"])
def test_the_script_for_moving_in_never_leads_clients_to_two_stores(failing):
    guide = (ROOT / "docs/guides/chart.md").read_text().partition("## Move in from etcd")[2]
    script = re.search(r"```bash\n(.*?)```", guide, re.S)[1]
    tools = f'kubectl() {{ [[ $* != *{failing}* ]] && echo "$*"; }}; helm() {{ echo "$*"; }}'
    done = run("bash", "-c", f"{tools}\n({script})\ntrue")

    while_etcd_runs, _, afterwards = done.partition("delete pod/etcd")
    opens_a_service = r"set selector \S+ \S+component=member"
    assert not re.search(opens_a_service, while_etcd_runs)
    assert len(re.findall(opens_a_service, afterwards)) == (2 if failing in ("nothing", "--fence") else 0)
    assert "--fence" not in done.partition("moving")[0]
    assert ("alarm disarm" in done) == ("uninstall" in done) == (failing == "wait")


def check_the_usual_values(cluster):
    digest = "sha256:" + "0" * 64
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    pod = {
        "podLabels": {"tier": "store", "app.kubernetes.io/name": "other"},
        "affinity": {"podAntiAffinity": {required: [{"topologyKey": "rack", "labelSelector": {}}]}},
        "extraEnv": [{"name": "HTTPS_PROXY", "value": "http://proxy"}],
        "extraVolumes": [{"name": "audit", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "audit", "mountPath": "/audit"}],
    }
    values = pod | {
        "agent": pod,
        "commonLabels": {"team": "platform"},
        "commonAnnotations": {"owner": "platform"},
        "image": {"digest": digest},
        "service": {"type": "LoadBalancer"},
        "networkPolicy": {"clients": [], "agents": []},
        "rollout": {"affinity": pod["affinity"]},
    }
    file = cluster.machine.site.folder / cluster.machine.write("values.json", values)
    objects = accepted(cluster, FEATURES, LINKS, "--values", file)

    for one in objects.values():
        assert one["metadata"]["labels"]["team"] == one["metadata"]["annotations"]["owner"] == "platform"
    assert objects["Service", ""]["spec"]["type"] == "LoadBalancer"
    # A rule without sources would admit all of them.
    assert [len(rule["from"]) for rule in objects["NetworkPolicy", ""]["spec"]["ingress"]] == [1, 1, 2]
    assert [len(rule["from"]) for rule in objects["NetworkPolicy", "-agent"]["spec"]["ingress"]] == [1]
    for key in ("Deployment", "-roll"), ("Job", "-resize"):
        assert objects[key]["spec"]["template"]["spec"]["affinity"] == pod["affinity"]
    for key, terms in (("StatefulSet", ""), 2), (("DaemonSet", "-agent"), 1):
        template = objects[key]["spec"]["template"]
        (container,) = template["spec"]["containers"]
        assert template["metadata"]["labels"]["tier"] == "store"
        assert len(template["spec"]["affinity"]["podAntiAffinity"][required]) == terms
        assert container["image"] == f"image@{digest}"
        assert pod["extraEnv"][0] in container["env"] and pod["extraVolumeMounts"][0] in container["volumeMounts"]


def check_the_links(cluster):
    def files(objects, pod):
        """Returns the paths of the entries of all secrets in a pod, which must exist."""
        volumes = {volume["name"]: volume.get("secret") for volume in pod.get("volumes", [])}
        for mount in pod["containers"][0].get("volumeMounts", []):
            if secret := volumes.get(mount["name"]):
                entries = objects["Secret", secret["secretName"].removeprefix("store-folkmoot")]["data"]
                for item in secret.get("items") or [{"key": key, "path": key} for key in entries]:
                    assert item["key"] in entries
                    yield f"{mount['mountPath']}/{item['path']}"

    modes = [f"--set=tls.clients={mode}" for mode in ("mutual", "server", "none")]
    for mode in *modes, "--set=tls.clients=none,auth.enabled=false":
        objects = accepted(cluster, LINKS, mode)
        members = objects["StatefulSet", ""]["spec"]["template"]
        users = json.loads(members["metadata"].get("annotations", {}).get("folkmoot/users", "{}"))
        assert {user["password-file"] for user in users.values()} <= set(files(objects, members["spec"]))

        for suffix in "-from-kubernetes", "-to-kubernetes":
            pod = objects["Deployment", suffix]["spec"]["template"]["spec"]
            values = [variable["value"] for variable in pod["containers"][0]["env"]]
            assert {value for value in values if value.startswith("/")} == set(files(objects, pod))

    role = objects["Role", "-from-kubernetes.default"]
    assert role["metadata"]["namespace"] == "kube-public"
    rules = [(rule["resources"], rule["verbs"]) for rule in role["rules"]]
    assert rules == [([resource], ["list", "watch"]) for resource in ("services", "endpointslices")]


def accepted(cluster, *flags):
    """Returns the objects as the API server would store them, by their kind and the suffix of their name."""
    create = "create --dry-run=server --warnings-as-errors --filename=-".split()
    lines = cluster.kubectl(*create, '--output=jsonpath={@}{"\\n"}', stdin=render(*flags)).splitlines()
    return {(one["kind"], one["metadata"]["name"].removeprefix("store-folkmoot")): one for one in map(json.loads, lines)}


def test_an_api_server_accepts_the_chart_and_an_upgrade_changes_only_the_secrets_that_it_must(site):
    cluster = Kubernetes(Machine(site))
    check_the_usual_values(cluster)
    check_the_links(cluster)
    accepted(cluster, "--set=tls.clients=none,replicas=1,auth.enabled=false")
    objects = accepted(cluster, "--set=tls.clients=server,replicas=7,generateSecrets=false")
    assert not any(kind == "Secret" for kind, _ in objects)
    assert all(rule["resourceNames"] for one in objects.values() for rule in one.get("rules", []))

    def secrets():
        items = cluster.get("secrets", "--selector=app.kubernetes.io/name=folkmoot")["items"]
        return {secret["metadata"]["name"]: secret["data"] for secret in items}

    for suffix, event, keeps_voters in ("-resize", "pre-upgrade", "false"), ("-rollback", "pre-rollback", "true"):
        job = objects["Job", suffix]
        assert job["metadata"]["annotations"]["helm.sh/hook"] == event
        assert {"name": "KEEP_VOTERS", "value": keeps_voters} in job["spec"]["template"]["spec"]["containers"][0]["env"]

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    for number in 2, 4:
        cluster.create("PersistentVolumeClaim", f"data-folkmoot-{number}", spec=claim)
    for replicas in 1, 3:
        with pytest.raises(OSError, match="at least 5 replicas"):
            cluster.helm("install", f"--set=replicas={replicas}")
    cluster.kubectl("delete", "pvc/data-folkmoot-4", "--wait=false")

    cluster.helm("install")
    before = secrets()
    cluster.kubectl("delete", "secret", "folkmoot-root")
    # A hook needs a node.
    cluster.helm("upgrade", "--no-hooks", "--set=tls.hosts={store.example.com,10.1.2.3}")
    after = secrets()
    assert [name for name in before if before[name] != after[name]] == ["folkmoot-root", "folkmoot-server"]

    del after["folkmoot-passwords"]
    for name, data in after.items():
        (site.folder / name).write_bytes(base64.b64decode(data["tls.crt"]))
    hosts = "-verify_hostname store.example.com -verify_ip 10.1.2.3".split()
    site.run("verify", "-CAfile", "folkmoot-client-ca", *hosts, "folkmoot-server", program="openssl")
    site.run("verify", "-CAfile", "folkmoot-client-ca", "folkmoot-root", program="openssl")
    site.run("verify", "-CAfile", "folkmoot-peer-ca", "folkmoot-root", program="openssl", fails=True)
    with pytest.raises(OSError, match="larger-volumes"):
        cluster.helm("upgrade", "--set=storage.size=16Gi")

    # A user keeps its first password, so the secret must outlast a rollback and the removal of the link's values.
    cluster.helm("upgrade", "--no-hooks", LINKS)
    password = cluster.secret("folkmoot-to-kubernetes-password", "password")
    cluster.machine.run(tool("helm"), "rollback", "folkmoot", "--no-hooks")
    cluster.helm("upgrade", "--no-hooks", "--reset-values")
    assert cluster.secret("folkmoot-to-kubernetes-password", "password") == password
    annotations = cluster.get("statefulset/folkmoot")["spec"]["template"]["metadata"]["annotations"]
    assert link_permissions(annotations["folkmoot/users"]) == [([], [])] * 2
    check_that_an_installation_keeps_its_defaults(cluster)


def check_that_an_installation_keeps_its_defaults(cluster):
    def has_current_defaults():
        arguments = cluster.get("statefulset/folkmoot")["spec"]["template"]["spec"]["containers"][0]["args"]
        has_audit_log = any(argument.startswith("--audit-log=") for argument in arguments)
        assert has_audit_log == ("--client-cert-auth" not in arguments)
        return has_audit_log

    assert has_current_defaults()

    # This is how an earlier chart has left its objects.
    cluster.kubectl("annotate", "statefulset/folkmoot", "secret/folkmoot-peer-ca", "folkmoot/defaults-")
    for _ in range(2):
        cluster.helm("upgrade", "--no-hooks", "--reset-values")
        assert not has_current_defaults()
    cluster.machine.run(tool("helm"), "uninstall", "folkmoot", "--no-hooks")
    cluster.helm("install", "--set=backup.to=")
    assert not has_current_defaults()
