package driver

import (
	"strings"
	"testing"
)

func TestLastLines(t *testing.T) {
	for in, want := range map[string]string{
		"":                        "",
		"a\nb\nc\n\n":             "b / c",
		"one\r\n\x1b[31mtwo":      "one / [31mtwo",
		"x\xff":                   "x\ufffd",
		strings.Repeat("é", 3000): "..." + strings.Repeat("é", 20),
	} {
		if got := LastLines(in, 2, 40); got != want {
			t.Errorf("%.20q: %q", in, got)
		}
	}
}
