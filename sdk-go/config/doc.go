// Package config reads a configuration namespace into a Go type, and follows its changes.
//
// [Watch] opens a [Reader]. A release must pass three steps: the type, the validator, and the change callback. If one
// of them rejects it, the reader keeps the last good value. The reader reports the outcome to the store, so that
// "folkmoot config set --wait" can show it, and "--rollback-on-reject" can take the release back.
//
// # Types
//
// All items of a namespace form one tree, whatever their formats. A field takes the value that its tag json names, or
// else the value with its own name in any case.
//
//   - A field without a value, or with a null, keeps its default from [WithDefaults], or else its zero value. With the
//     tag config:"required", the release is rejected instead.
//   - The field selects the reading of an unquoted value: 0123 is "0123" for a string, and 123 for an int.
//   - A [time.Duration] takes a text with a unit, such as 1m30s. A []byte takes Base64.
//   - A type with UnmarshalJSON or UnmarshalText parses its own value.
//   - In a field of the type any, a number is an [encoding/json.Number].
//   - A map is merged into its default, and a list replaces its default.
//
// The reader logs a warning for values that no field takes.
//
// # Secrets
//
// The reader decrypts secrets with the key of [WithAgeKeyFile], and caches only their ciphertexts. In the errors of
// types, validators and callbacks, it replaces the values of the configuration by ***. It therefore does not wrap
// those errors.
package config
