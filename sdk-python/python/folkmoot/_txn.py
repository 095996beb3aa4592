"""Transactions for asyncio."""

from __future__ import annotations

from . import _convert as conv
from ._call import Call, run
from ._encode import Text
from ._ops import Compare, Keys, Op, TxnBase
from ._types import TxnResult


class Txn(TxnBase):
    """A transaction, which runs one list of operations if all conditions hold, and another one otherwise."""

    __slots__ = ()

    def when(self, *compares: Compare) -> Txn:
        """Add conditions. All of them must hold."""
        self._add_when(compares)
        return self

    def then(self, *ops: Op) -> Txn:
        """Add operations that run if all conditions hold."""
        self._add_then(ops)
        return self

    def otherwise(self, *ops: Op) -> Txn:
        """Add operations that run if a condition does not hold."""
        self._add_otherwise(ops)
        return self

    def put(self, key: Text, value: Text, *, lease: int = 0) -> Txn:
        """Add a put that runs if all conditions hold."""
        return self.then(Op.put(key, value, lease=lease))

    def get(self, keys: Text | Keys) -> Txn:
        """Add a read that runs if all conditions hold."""
        return self.then(Op.get(keys))

    def delete(self, keys: Text | Keys) -> Txn:
        """Add a deletion that runs if all conditions hold."""
        return self.then(Op.delete(keys))

    async def commit(self) -> TxnResult:
        """Run the transaction, at most once. Raises ``Ambiguous`` if the outcome is unknown."""
        return await run(Call(self._commit(self._build()), conv.txn_result))
