// Package config reads a configuration namespace into a Go type, and follows its changes.
//
// [Watch] opens a [Reader]. A release must pass three steps: the type, the validator, and the change callback. If one
// of them rejects it, the reader keeps the last good value. The reader reports the outcome to the store, so that
// "folkmoot config set --wait" can show it, and "--rollback-on-reject" can take the release back.
//
// # Types
//
// All items of a namespace form one tree, whatever their formats. A field takes the value that a tag such as json,
// yaml or mapstructure names, or else the value with its own name in any case. [Watch] either honours or refuses the
// tags and types of the usual configuration libraries; the README lists them.
//
//   - A field without a value, or with a null, keeps its default from [WithDefaults], or else the one in its tag, or
//     else its zero value. With the tag config:"required", the release is rejected instead.
//   - The field selects the reading of an unquoted value: 1.10 is "1.10" for a string, and 1.1 for a float. A number
//     field rejects 0400, which could be octal or decimal.
//   - A [time.Duration] takes a text with a unit, such as 1m30s. A []byte takes Base64.
//   - A type with UnmarshalJSON or UnmarshalText parses its own value, which replaces its whole default.
//   - In a field of the type any, a number is an [encoding/json.Number].
//   - A map is merged into its default, and a list replaces its default.
//
// The reader logs a warning for values that no field takes.
//
// # Secrets
//
// The reader decrypts secrets with the key of [WithAgeKeyFile], and caches only their ciphertexts. Its errors, events and
// logs repeat the messages of your types, validators and callbacks unchanged, so keep secrets out of them.
//
// Once the configuration has had a secret, encrypted or only marked by a schema, those messages stay in the process.
// Publishers then see only the step that has failed, and the paths of the values that don't fit.
package config
