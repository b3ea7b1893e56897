package output

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

func filterText(text string, allowed *regexp.Regexp, pieceSize int) string {
	var out strings.Builder
	f := &escapeFilter{w: &out, allowed: allowed}
	for piece := range slices.Chunk([]byte(text), pieceSize) {
		f.Write(piece)
	}
	return out.String()
}

var escapeCases = []struct{ in, colors, screen string }{
	{"\x1b[1;38:5:9mgrün\x1b[m\r\n", "\x1b[1;38:5:9mgrün\x1b[m\r\n", "\x1b[1;38:5:9mgrün\x1b[m\r\n"},
	{"\x1b[?1049h\x1b[2J\x1b[3;4Ha\x1b(B", "a", "\x1b[?1049h\x1b[2J\x1b[3;4Ha\x1b(B"},
	{"a\x1b]52;c;cm0gLXJm\ab", "ab", "ab"},            // the clipboard
	{"a\x1b]2;rm -rf\x1b\\\x1b[21tb", "ab", "ab"},     // a title, and its report
	{"a\x1bP$q;ls\x1b\\\x05\x1b[5ib", "ab", "ab"},     // queries, and the printer
	{"a\u009b21t\x9db", "a21t\ufffdb", "a21t\ufffdb"}, // 8-bit controls
	{"\x1b\x1b[5i]2;x", "]2;x", "]2;x"},               // dropping a sequence forms no other
	{"a\x1b]no end\nb", "a\nb", "a\nb"},
}

func TestFilterKeepsColorsAndDropsDangerousEscapes(t *testing.T) {
	for _, c := range escapeCases {
		colors := filterText(c.in, ColorEscapes, 100)
		screen := filterText(c.in, ScreenEscapes, 100)
		if colors != c.colors || screen != c.screen {
			t.Errorf("%q: got %q and %q, want %q and %q", c.in, colors, screen, c.colors, c.screen)
		}
	}
}

func FuzzEscapeFilter(f *testing.F) {
	for _, c := range escapeCases {
		f.Add(c.in)
	}
	dangerous := regexp.MustCompile(`[\x05\x{80}-\x{9f}]|\x1b($|[\]PX^_kZ]|\[[0-?]*[ti])`)
	f.Fuzz(func(t *testing.T, text string) {
		out := filterText(text, ScreenEscapes, 1)
		if !utf8.ValidString(out) || dangerous.MatchString(out) || out != filterText(text, ScreenEscapes, 1<<20) {
			t.Errorf("%q became %q", text, out)
		}
	})
}
