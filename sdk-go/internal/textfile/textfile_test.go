package textfile

import "testing"

func TestEachEncodingWithAMarkGivesTheSameText(t *testing.T) {
	for _, content := range []string{"é\n", "\ufeffé\n", "\xff\xfe\xe9\x00\n\x00", "\xfe\xff\x00\xe9\x00\n"} {
		if text, err := Decode([]byte(content)); err != nil || string(text) != "é\n" {
			t.Errorf("%q gives %q, %v", content, text, err)
		}
	}
}
