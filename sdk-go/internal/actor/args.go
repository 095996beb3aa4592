package main

import (
	"encoding/json"
	"time"
)

// args are the arguments of a call. The driver has checked their types, and a missing one has its zero value.
type args map[string]any

func (a args) has(name string) bool {
	return a[name] != nil
}

func (a args) text(name string) string {
	text, _ := a[name].(string)
	return text
}

func (a args) flag(name string) bool {
	return a[name] == true
}

func (a args) number(name string) int64 {
	literal, _ := a[name].(json.Number)
	number, _ := literal.Int64()
	return number
}

func (a args) duration(name string) time.Duration {
	literal, _ := a[name].(json.Number)
	seconds, _ := literal.Float64()
	return time.Duration(seconds * float64(time.Second))
}

func (a args) nested(name string) args {
	nested, _ := a[name].(object)
	return nested
}

func (a args) texts(name string) []string {
	return listOf[string](a[name])
}

func (a args) labels(name string) map[string]string {
	nested := a.nested(name)
	labels := map[string]string{}
	for key := range nested {
		labels[key] = nested.text(key)
	}
	return labels
}

func listOf[T any](value any) []T {
	elements, _ := value.([]any)
	var list []T
	for _, element := range elements {
		list = append(list, element.(T))
	}
	return list
}
