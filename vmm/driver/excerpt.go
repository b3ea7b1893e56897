package driver

import (
	"strings"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// How much of a program's output a message quotes.
const (
	excerptLines = 3
	excerptBytes = 600
	lineBytes    = 300 // for a single line
)

// Excerpt returns the end of a program's output as one printable line, short enough for a message.
func Excerpt(output string) string { return LastLines(output, excerptLines, excerptBytes) }

// FileExcerpt is like Excerpt for a small log file. The result is "" if the file can't be read.
func FileExcerpt(path string) string { return TailFile(path, excerptLines, excerptBytes) }

// TailFile returns the last lines of a file, joined and truncated to limit bytes. The result is "" if the
// file can't be read.
func TailFile(path string, lines, limit int) string {
	const maxFileBytes = 8 << 20
	text, err := vmdir.ReadFile(path, maxFileBytes)
	if err != nil {
		return ""
	}
	return LastLines(string(text), lines, limit)
}

// LastLines returns the last lines of text as one printable line, truncated to limit bytes.
func LastLines(text string, lines, limit int) string {
	text = strings.TrimSpace(strings.Map(dropControl, text))

	kept := strings.Split(text, "\n")
	if len(kept) > lines {
		kept = kept[len(kept)-lines:]
	}
	joined := strings.Join(kept, " / ")

	if len(joined) <= limit {
		return joined
	}
	return "..." + strings.ToValidUTF8(joined[len(joined)-limit:], "") // the cut may split a character
}

// dropControl makes strings.Map remove all control characters except the newline.
func dropControl(r rune) rune {
	if isControl(r) && r != '\n' {
		return -1
	}
	return r
}

// isControl reports whether r is a control character of ASCII.
func isControl(r rune) bool { return r < ' ' || r == '\x7f' }
