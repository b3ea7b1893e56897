package nixflake

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// ErrText is returned by Render for text that a Nix string cannot contain.
var ErrText = errors.New("nixflake: invalid text for Nix")

// checkText rejects NUL bytes, which end a Nix string, and invalid UTF-8.
func checkText(what, s string) error {
	if strings.IndexByte(s, 0) >= 0 {
		return fmt.Errorf("%w: %s contains a NUL byte", ErrText, what)
	}
	if !utf8.ValidString(s) {
		return fmt.Errorf("%w: %s is not valid UTF-8", ErrText, what)
	}
	return nil
}

// escapes replaces the special characters of a double-quoted string. Every dollar sign is escaped,
// because Nix's rule is subtle: "$${" is literal, but "$$${" interpolates. Nix would turn a bare
// carriage return into a newline.
var escapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`, "\n", `\n`, "\r", `\r`, "\t", `\t`)

// quote returns s as a Nix string, which is also valid as an attribute name.
func quote(s string) string { return `"` + escapes.Replace(s) + `"` }

// quoteIndented returns s as an indented Nix string, for text of several lines. Nix strips the
// common indentation, so a line's own leading space is escaped to preserve it.
func quoteIndented(s, indent string) string {
	var b strings.Builder
	b.WriteString("''\n")
	for rest, more := s, true; more; {
		var line string
		line, rest, more = strings.Cut(rest, "\n")
		switch {
		case line != "":
			b.WriteString(indent + "  ")
			indentedLine(&b, line, !more)
		case !more:
			b.WriteString(indent)
		}
		if more {
			b.WriteByte('\n')
		}
	}
	b.WriteString("''")
	return b.String()
}

func indentedLine(b *strings.Builder, line string, last bool) {
	for i := range len(line) {
		switch c := line[i]; {
		case c == ' ' && i == 0:
			b.WriteString(`''\ `)
		case c == '$':
			b.WriteString(`''$`)
		case c == '\r':
			b.WriteString(`''\r`)
		case c == '\t':
			b.WriteString(`''\t`)
		// Escape a quote that would pair with an adjacent one: from the text, an escape or the closing
		// delimiter.
		case c == '\'' && (last && i+1 == len(line) || i+1 < len(line) && strings.IndexByte("'$\r\t", line[i+1]) >= 0 || i > 0 && line[i-1] == '\''):
			b.WriteString(`''\'`)
		default:
			b.WriteByte(c)
		}
	}
}
