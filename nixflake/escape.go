package nixflake

import (
	"encoding/json"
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

// Value returns a Nix expression for strings, and for lists and maps of them.
func Value(data any) string {
	text, err := json.Marshal(data) // valid UTF-8, in which a NUL byte is escaped
	if err != nil {
		panic(err)
	}
	return "(builtins.fromJSON " + quote(string(text)) + ")"
}

// quoteIndented returns s as an indented Nix string, for text of several lines. Nix strips the
// common indentation, so a line's own leading space is escaped to preserve it.
func quoteIndented(s, indent string) string {
	var b strings.Builder
	b.WriteString("''\n")

	lines := strings.Split(s, "\n")
	for i, line := range lines {
		isLast := i == len(lines)-1
		switch {
		case line != "":
			b.WriteString(indent + "  ")
			writeIndentedLine(&b, line, isLast)
		case isLast:
			b.WriteString(indent) // of the closing delimiter
		}
		if !isLast {
			b.WriteByte('\n')
		}
	}

	b.WriteString("''")
	return b.String()
}

// writeIndentedLine writes a line of an indented string. The closing delimiter directly follows the last line.
func writeIndentedLine(b *strings.Builder, line string, isLast bool) {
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
		case c == '\'' && touchesQuote(line, i, isLast):
			b.WriteString(`''\'`)
		default:
			b.WriteByte(c)
		}
	}
}

// touchesQuote reports whether line[i] would stand next to a single quote: from the text, an escape or the closing
// delimiter. Two quotes would end the string, or begin an escape.
func touchesQuote(line string, i int, isLastLine bool) bool {
	if i > 0 && line[i-1] == '\'' {
		return true
	}
	if i == len(line)-1 {
		return isLastLine
	}

	const writtenWithQuote = "'$\r\t"
	return strings.IndexByte(writtenWithQuote, line[i+1]) >= 0
}
