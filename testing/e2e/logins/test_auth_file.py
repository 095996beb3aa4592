"""`--auth-file`: no client is served before authentication is enabled."""

import json

import pytest
from harness import ErrorResponse, start_all, until

PASSWORD = "first-secret"
USER = {"password-file": "password"}


def flags(site, users, password=PASSWORD):
    (site.folder / "password").write_text(f"{password}\n")
    (site.folder / "users.json").write_text(json.dumps(users))
    return "--auth-file=users.json", "--bcrypt-cost=4"


def test_the_first_response_of_each_member_has_authentication_enabled(site):
    given = flags(site, {"root": USER, "agent": USER | {"read": ["services/"]}})
    members = [member.launch(*given) for member in site.cluster()]
    for member in members:
        assert until(lambda: member.call("auth/status"))["enabled"]

    member = members[0]
    member.run(f"--user=root:{PASSWORD}", "put", "services/api", "value")
    assert "value" in member.run(f"--user=agent:{PASSWORD}", "get", "services/api")
    for line in "put services/api other", "get config/api":
        assert "permission denied" in member.run(f"--user=agent:{PASSWORD}", *line.split(), fails=True)


def test_a_start_completes_the_users_and_updates_their_prefixes_but_keeps_passwords(site):
    member = site.member().start("--bcrypt-cost=4")
    member.run("user", "add", "root:kept")

    def restart(**prefixes):
        member.stop()
        member.launch(*flags(site, {"root": USER, "agent": USER | prefixes}))
        return until(lambda: member.call("auth/status"))["authRevision"]

    assert restart(readwrite=["a/", "b/"]) == restart(read=["a/"], readwrite=["a/", "b/"])
    member.run(f"--user=agent:{PASSWORD}", "put", "a/key", "value")
    restart(read=["a/"])
    assert "value" in member.run(f"--user=agent:{PASSWORD}", "get", "a/key")
    for line in "put a/key other", "get b/key":
        assert "permission denied" in member.run(f"--user=agent:{PASSWORD}", *line.split(), fails=True)
    member.run("--user=root:kept", "user", "list")


def logins(member, *credentials):
    """Returns those of the credentials that log in."""

    def works(name, password):
        try:
            return member.call("auth/authenticate", name=name, password=password)
        except ErrorResponse as error:
            assert b"authentication failed" in error.body

    until(lambda: member.call("auth/status"))
    return [given for given in credentials if works(*given.split(":"))]


def test_a_changed_declaration_takes_effect_and_an_unchanged_one_undoes_nothing(site):
    everyone = ["root:old", "root:new", "root:manual", "agent:old", "agent:new", "kim:own"]
    first, second, third = site.cluster()
    given = flags(site, {"root": USER, "agent": USER}, "old")
    for member in first, second, third:
        member.launch(*given)
    for member in first, second, third:
        assert logins(member, *everyone) == ["root:old", "agent:old"]
    first.run("--user=root:old", "user", "add", "kim:own")

    def restart(member, users, password):
        member.kill()
        return logins(member.launch(*flags(site, users, password)), *everyone)

    assert restart(first, {"root": USER, "agent": USER}, "new") == ["root:new", "agent:new", "kim:own"]
    assert restart(second, {"root": USER, "agent": USER}, "old") == ["root:new", "agent:new", "kim:own"]
    assert restart(second, {"root": USER}, "new") == ["root:new", "kim:own"]
    assert "auth-file:agent" not in second.run("--user=root:new", "role", "list")

    token = second.call("auth/authenticate", name="root", password="new")["token"]
    second.run("--user=root:new", "user", "add", "agent:old")
    assert restart(third, {"root": USER}, "new") == ["root:new", "agent:old", "kim:own"]
    second.call("auth/user/changepw", token, name="root", password="manual")
    assert restart(first, {"root": USER}, "new") == ["root:manual", "agent:old", "kim:own"]


def test_a_directory_of_an_earlier_build_keeps_its_users_until_the_next_change(site):
    member = site.member()
    everyone = ["root:a", "root:b", "root:c", "agent:a"]
    assert logins(member.launch(*flags(site, {"root": USER, "agent": USER}, "a")), *everyone) == ["root:a", "agent:a"]
    member.stop()
    (member.data_dir / "member/declared-users").unlink()

    assert logins(member.launch(*flags(site, {"root": USER}, "b")), *everyone) == ["root:a", "agent:a"]
    member.stop()
    assert logins(member.launch(*flags(site, {"root": USER}, "b")), *everyone) == ["root:a", "agent:a"]
    assert "keeps a password that differs" in member.latest_log() and "still has access" in member.latest_log()
    member.stop()
    member.launch("--bcrypt-cost=4", env={"ETCD_ROOT_PASSWORD": "c"})
    assert logins(member, *everyone) == ["root:c", "agent:a"]


@pytest.mark.nightly
def test_a_member_that_cannot_enable_authentication_yet_gives_no_snapshot(site):
    member, *_ = start_all(site.cluster())
    member.stop()
    # With a nearly full disk, a member opens its port before it has caught up, to send its clients away.
    disk = site.folder / "disk"
    disk.mkdir()
    fill = "fallocate -l $(($(df --output=avail disk | tail -1) - 32768))K disk/filler"
    inner = f'mount -t tmpfs -o size=512m none disk && cp -a {member.name} disk/data && {fill} && exec "$0" "$@"'
    member.program = ["unshare", "-rm", "sh", "-c", inner, site.folkmoot]
    member.data_dir = disk / "data"

    member.launch(*flags(site, {"root": USER})).ready(lambda: member.call("maintenance/status"))

    # It may have enabled authentication just before it noticed the disk.
    with pytest.raises(ErrorResponse, match="disk is full|user name is empty"):
        member.request("/v3/maintenance/snapshot", "{}")


def test_a_root_without_a_password_does_not_lock_the_operator_out(site):
    member = site.member().start()
    member.run("user", "add", "root", "--no-password")
    member.stop()
    assert member.launch(*flags(site, {"root": USER})).wait() == 1 and "user delete root" in member.latest_log()
    member.start().run("user", "delete", "root")


@pytest.mark.parametrize(
    "users, password, error",
    [
        ({"root": PASSWORD}, PASSWORD, "line=1"),
        ({"root": USER | {"reed": ["a"]}}, PASSWORD, "line=1"),
        ({"agent": USER}, PASSWORD, "root is missing"),
        ({"root": USER | {"read": ["a"]}}, PASSWORD, "root has all permissions"),
        ({"root": USER, "agent": USER | {"read": [""]}}, PASSWORD, "must not be empty"),
        ({"root": {"password-file": "/dev/zero"}}, PASSWORD, "exceeds"),
        ({"root": USER}, "", "1 to 72 bytes"),
        ({"root": USER}, PASSWORD * 7, "1 to 72 bytes"),
    ],
)
def test_a_bad_file_is_refused_before_data_is_created(site, users, password, error):
    member = site.member().launch(*flags(site, users, password))
    assert member.wait() == 1 and not member.data_dir.exists()
    assert error in member.log.read_text() and PASSWORD not in member.log.read_text()
