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
//   - A type with UnmarshalJSON or UnmarshalText parses its own value, which replaces its whole default.
//   - In a field of the type any, a number is an [encoding/json.Number].
//   - A map is merged into its default, and a list replaces its default.
//
// The reader logs a warning for values that no field takes.
//
// # Secrets
//
// The reader decrypts secrets with the key of [WithAgeKeyFile], and caches only their ciphertexts. Once it has read an
// encrypted secret, it withholds the messages of types, validators and callbacks from its errors, logs and reports. It
// shows only the step that has failed and the type of the error, so log the details in your function.
//
// Without encrypted secrets, it shows those messages, with *** for current and earlier values, within the limits of
// clause C-11. This mask misses parts below six bytes, and encodings such as Base64 or %x.
// The reader never wraps those errors.
package config
