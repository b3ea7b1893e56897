package nixsyntax

import (
	"io"
	"strings"
	"testing"
)

func TestParserOutputIsLimited(t *testing.T) {
	h := &head{limit: 3}
	// LimitReader has no WriteTo, so Copy would use a ReadFrom of head.
	io.Copy(h, io.LimitReader(strings.NewReader("abcdef"), 6))
	if h.String() != "abc" {
		t.Errorf("kept %q", h)
	}
}
