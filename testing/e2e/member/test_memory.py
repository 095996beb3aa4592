"""The memory of a member follows its data."""

import re

from harness import until


def test_a_member_frees_its_write_buffers_when_writes_pause(site):
    member = site.member().start()
    for number in range(24):
        member.put(f"key{number}", "v" * 500_000)

    def engine_bytes():
        return float(re.search(rb'folkmoot_memory_bytes{part="engine"} (\S+)', member.request("/metrics"))[1])

    # The periodic flush comes only after 60 s.
    until(lambda: any(file.stat().st_size > 4 << 20 for file in member.data_dir.glob("member/db/*.sst")), 40)
    until(lambda: engine_bytes() < 9 << 20)
    member.kill()
    assert len(member.start().keys(keys_only=True)) == 24
