package output

import (
	"io"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Escape sequences (ECMA-48) can read and set the clipboard, change the title, and make a terminal
// type text. So only the sequences in these lists reach a terminal from a guest.
var (
	// ColorEscapes set colors and erase in a line.
	ColorEscapes = regexp.MustCompile(`^\x1b\[[0-9;:]*[mK]$`)
	// ScreenEscapes are for programs such as shells and editors, which own the screen.
	ScreenEscapes = regexp.MustCompile(`^\x1b(` + strings.Join([]string{
		"\\[[0-9;:]*[@A-MPSTXZ`abdefgmrsu]", // cursor, erasing, scrolling, colors
		`\[4[hl]`, `\[[0-9] q`, `\[!p`,      // insert mode, shape of the cursor, soft reset
		`\[\?((1|5|6|7|12|25|47|100[0-6]|104[7-9]|2004|2026);?)+[hl]`, // keys, mouse, second screen, paste
		`\[6n`, `\[0?c`, // queries with only numbers in their answers
		`[78=>DEHMc]`, `[()][0B]`,
	}, "|") + `)$`)
)

// FilterEscapes returns w, or a writer that drops all other escape sequences if w is a terminal.
func FilterEscapes(w io.Writer, allowed *regexp.Regexp) io.Writer {
	if !IsTerminal(w) {
		return w
	}
	return &escapeFilter{w: w, allowed: allowed}
}

type escapeFilter struct {
	w       io.Writer
	allowed *regexp.Regexp
	partial []byte // the beginning of a character
	escape  []byte // the beginning of a sequence
	inText  bool   // in the text of a sequence, such as a title
}

const maxEscape = 256 // bytes

func (f *escapeFilter) Write(p []byte) (int, error) {
	var out []byte
	rest := append(f.partial, p...)
	for utf8.FullRune(rest) {
		r, size := utf8.DecodeRune(rest)
		out = f.appendRune(out, r)
		rest = rest[size:]
	}
	f.partial = rest

	if _, err := f.w.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// appendRune appends the output that a character of the input causes.
func (f *escapeFilter) appendRune(out []byte, r rune) []byte {
	inEscape := len(f.escape) > 0 && len(f.escape) < maxEscape
	isPrintableASCII := r >= ' ' && r <= '~'
	switch {
	case r == '\x1b':
		f.escape = append(f.escape[:0], '\x1b')
		f.inText = false
		return out
	case f.inText && r != '\n': // a text without an end hides only its line
		f.inText = r != '\a' // the bell ends a text
		return out
	case inEscape && isPrintableASCII:
		return f.continueEscape(out, byte(r))
	}

	// Any other character cancels an incomplete sequence.
	f.escape = f.escape[:0]
	f.inText = false
	if unicode.IsControl(r) && !strings.ContainsRune(harmlessControls, r) {
		return out
	}
	return utf8.AppendRune(out, r)
}

const (
	harmlessControls = "\a\b\t\n\r"
	// textOpeners are the bytes after ESC that begin a text, such as a title.
	textOpeners = "]PX^_k"
)

// continueEscape adds a byte to the current sequence, and appends the sequence if it is complete and allowed.
func (f *escapeFilter) continueEscape(out []byte, b byte) []byte {
	f.escape = append(f.escape, b)
	if !isCompleteEscape(f.escape) {
		return out
	}

	if f.allowed.Match(f.escape) {
		out = append(out, f.escape...)
	}
	f.inText = len(f.escape) == 2 && strings.IndexByte(textOpeners, b) >= 0
	f.escape = f.escape[:0]
	return out
}

// isCompleteEscape reports whether a sequence of at least two bytes ends with a final byte of ECMA-48.
func isCompleteEscape(sequence []byte) bool {
	last := sequence[len(sequence)-1]
	if sequence[1] == '[' { // a control sequence, whose parameters are bytes below '@'
		return len(sequence) > 2 && last >= '@'
	}
	return last >= '0'
}
