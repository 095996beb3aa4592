"""Widens pydantic's JSON Schema to all that its validation accepts. Imported only for a pydantic model."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from pydantic.json_schema import GenerateJsonSchema

from ._model import Schema, factory_default, is_closed

_UNCHECKED = {"x-unchecked": True}


def schema_of(model: Any) -> Schema:
    """Return the schema of a model. One in strict mode accepts less than that."""
    schema: Schema = model.model_json_schema(schema_generator=_Generator)
    return schema | {"x-converts": True}


def _is_pydantics(function: object) -> bool:
    return str(getattr(function, "__module__", "")).partition(".")[0] in ("pydantic", "pydantic_settings")


def _is_secret_wrapper(function: object) -> bool:
    """Return whether this function makes a ``pydantic.Secret``, whose schema has no mark."""
    return _is_pydantics(function) and getattr(function, "__qualname__", "").startswith("Secret.")


def _runs_own_code(core: Schema, config: Any) -> bool:
    """Return whether something other than the schema decides about the value as it is published."""
    kind = core["type"]
    if kind in ("function-before", "function-wrap", "function-plain"):
        return not _is_pydantics(core["function"]["function"])
    if kind == "model":
        return bool(core.get("custom_init")) and not _is_pydantics(core["cls"].__init__)
    if kind == "str":
        is_changed = any(core.get(option) for option in ("strip_whitespace", "coerce_numbers_to_str"))
        has_flags = not isinstance(core.get("pattern", ""), str)
        return is_changed or has_flags or config.str_strip_whitespace or config.coerce_numbers_to_str
    if kind == "enum":
        return not is_closed(core["cls"])
    return bool(core.get("on_error", "raise") != "raise")


def _accepted_paths(name: str, field: Schema, config: Any) -> list[list[Any]]:
    """Return the paths from which a field may take its value. Only an ``AliasPath`` has several keys."""
    alias = field.get("validation_alias", name)
    path_or_choices: list[Any] = [alias] if isinstance(alias, str) else alias
    paths: list[Any] = path_or_choices if isinstance(path_or_choices[0], list) else [path_or_choices]
    takes_name = config.populate_by_name or getattr(config, "validate_by_name", False)
    return [*paths, [name]] if takes_name else paths


class _Generator(GenerateJsonSchema):
    ignored_warning_kinds = {"skipped-choice", "non-serializable-default", "skipped-discriminator"}  # noqa: RUF012

    def build_schema_type_to_method(self) -> Any:
        def widening(method: Any) -> Callable[[Schema], Schema]:
            return lambda core: self._widened(core, method(core))

        return {kind: widening(method) for kind, method in super().build_schema_type_to_method().items()}

    def generate_inner(self, schema: Any) -> Schema:
        result = super().generate_inner(schema)
        # The schema of `SkipValidation` is that of the type which isn't validated.
        if schema.get("type") == "any":
            return result | _UNCHECKED
        # Python's addresses and networks also take a number. Their format isn't part of the core schema.
        is_address = result.get("type") == "string" and str(result.get("format")).startswith("ipv")
        return result | {"type": ["string", "integer"]} if is_address else result

    def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> Schema:
        return {}

    def _widened(self, core: Schema, schema: Schema) -> Schema:
        kind = core["type"]
        if _runs_own_code(core, self._config):
            return schema | _UNCHECKED
        if kind == "timedelta":
            return {"type": "string", "format": "timedelta"}
        if kind == "decimal" and "anyOf" in schema:
            # The other choice is a pattern that lacks exponents.
            number: Schema = schema["anyOf"][0]
            return number
        if kind in ("set", "frozenset"):
            schema.pop("uniqueItems", None)
        if kind == "model" and core.get("custom_init"):
            # pydantic-settings has other sources, such as the environment.
            schema.pop("required", None)
            for field in schema.get("properties", {}).values():
                field.pop("default", None)
        if kind == "default" and (default := factory_default(core.get("default_factory"))) is not None:
            return schema | {"default": default}
        if kind == "function-after" and _is_secret_wrapper(core["function"]["function"]):
            return schema | {"writeOnly": True}
        if kind in ("model-fields", "typed-dict", "dataclass-args"):
            self._add_aliases(core, schema)
        return schema

    def _add_aliases(self, core: Schema, schema: Schema) -> None:
        """Accept the other names of each field. As patterns, they aren't listed as settings."""
        fields = core["fields"]
        named = fields.items() if isinstance(fields, dict) else [(field["name"], field) for field in fields]
        properties = schema.get("properties", {})
        for name, field in named:
            paths = _accepted_paths(name, field, self._config)
            listed = next((path[0] for path in paths if len(path) == 1 and path[0] in properties), None)
            own = properties[listed] if listed else properties.pop(name, {})
            if listed != name:
                own["x-field"] = name

            for key, *rest in (path for path in paths if path != [listed]):
                if not rest:
                    own.setdefault("x-aliases", []).append(key)
                escaped = re.sub(r"[\\^$.*+?()\[\]{}|]", r"\\\g<0>", key)
                schema.setdefault("patternProperties", {})[f"^{escaped}$"] = {} if rest else own
                schema["required"] = [one for one in schema.get("required", []) if one not in (name, listed)]
