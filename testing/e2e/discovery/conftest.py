import os

import pytest
from stage import Stage

# gRPC would start its threads again in a forked child, which can abort it before it has run its program.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"


@pytest.fixture
def stage(request, tmp_path):
    """A running store, without an agent. The parameter is `folkmoot` or `etcd`."""
    with Stage(tmp_path, getattr(request, "param", "folkmoot")) as stage:
        yield stage
        stage.print_logs()
