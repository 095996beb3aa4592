package store

import (
	"strings"
	"testing"
)

// The hashes are those in sdk-rust/src/identity.rs.
func TestC20_TheIDComesFromTheOptionTheVariableThePodOrTheHost(t *testing.T) {
	for _, c := range []struct{ option, variable, wrapper, kubernetes, pod, port, command, want string }{
		{option: "a", variable: "b", want: "a"},
		{variable: "b", kubernetes: "k", pod: "c", want: "b"},
		{kubernetes: "k", pod: "c/ é", want: "c---"},
		{kubernetes: "k", pod: strings.Repeat("c", 253), want: strings.Repeat("c", 190)},
		{variable: "b", wrapper: "w", want: "b"},
		{wrapper: "w", want: "w"},
		{kubernetes: "k", want: "vm"},
		{pod: "c", command: "app", want: "vm-00da1e"},
		{port: "80", command: "app", want: "vm-62e84e"},
		{command: "app 80", want: "vm-1421b2"},
		{command: "app80", want: "vm-0e99d6"},
	} {
		t.Setenv("FOLKMOOT_INSTANCE_ID", c.variable)
		t.Setenv("FOLKMOOT_DEFAULT_INSTANCE_ID", c.wrapper)
		t.Setenv("KUBERNETES_SERVICE_HOST", c.kubernetes)
		t.Setenv("POD_NAME", c.pod)
		t.Setenv("PORT", c.port)

		id := InstanceID{Text: c.option, IsChosen: c.option != ""}
		err := id.complete("vm", strings.Fields(c.command))
		if err != nil || id.Text != c.want || id.IsChosen != (c.variable != "") {
			t.Errorf("%+v: got %+v, %v", c, id, err)
		}
	}
}

func TestC20_AnInvalidIDIsRefused(t *testing.T) {
	for _, text := range []string{"", "a/b", "a b", "a\x1b", "\xff", strings.Repeat("a", idBytesMax+1)} {
		id := InstanceID{Text: text, IsChosen: true}
		if err := id.complete("vm", nil); CodeOf(err) != InvalidArgument {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
