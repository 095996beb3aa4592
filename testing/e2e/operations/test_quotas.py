"""`--prefix-quotas`: one quota covers every key that an option of `role permit` lets a role write."""

import itertools
import re

from member_calls import refusal

FOLDERS = {"register": "services/", "publish": "config/", "config-report": "config/"}
READ_ONLY = {"observe", "discover", "config"}


def test_a_quota_covers_all_that_each_option_of_role_permit_may_write(site):
    # The help lists the options, so a new one is tested too.
    own_help = site.run("role", "permit", "--help").partition("--key-prefix")[0]
    options = re.findall(r"--([-\w]+) <NAME", own_help)
    assert set(options) > {"lock", *FOLDERS, *READ_ONLY}

    quotas = {}
    for option, key_prefix in itertools.product(options, ["", "/teams/a/", "a-"]):
        quotas[option, key_prefix] = f"{key_prefix}{FOLDERS.get(option, '')}my-{option}/:bytes=0"
    member = site.member().start(f"--prefix-quotas={','.join(quotas.values())}")

    for (option, key_prefix), quota in quotas.items():
        role = key_prefix + option
        member.call("auth/role/add", name=role)
        member.run("role", "permit", role, f"--{option}=my-{option}", f"--key-prefix={key_prefix}")
        permissions = member.call("auth/role/get", role=role)["perm"]
        writable = [each["key"] for each in permissions if "WRITE" in each.get("permType", "")]

        assert bool(writable) == (option not in READ_ONLY)
        for key in writable:
            assert refusal(member, "kv/put", key=key).endswith(f"--prefix-quotas={quota}")
