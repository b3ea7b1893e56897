package output

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// PrintError prints an error, which may be nil, and returns its exit code. requestID is printed if the
// error has no id of its own.
func (t *Terminal) PrintError(err error, requestID string) int {
	if err == nil {
		return 0
	}
	var exit failure.ProgramExit
	if errors.As(err, &exit) {
		return int(exit)
	}

	f := failure.AsFailure(err)
	fmt.Fprintf(t.Err, "blixard: %s\n", withoutLabels(f.What))
	t.printDetail("why:", f.Why)
	t.printDetail("next:", f.Next)
	t.printDetail("request:", cmp.Or(failure.RequestID(err), requestID))
	return f.Code
}

// detailIndent begins each further line of a detail.
const detailIndent = "           "

// printDetail prints a line below an error, unless the text is empty.
func (t *Terminal) printDetail(label, text string) {
	if text == "" {
		return
	}
	lines := strings.Split(withoutLabels(text), "\n")
	for i, line := range lines[1:] {
		lines[i+1] = detailIndent + strings.TrimPrefix(line, detailIndent)
	}
	fmt.Fprintf(t.Err, "  %-8s %s\n", label, strings.Join(lines, "\n"))
}

// laterLabel matches a further line that begins like a line of an error, after any blank or invisible characters.
var laterLabel = regexp.MustCompile(`(?i)\n( *)([^\pL\pN\n]*(?:blixard|why|next|request) *:)`)

// withoutLabels returns a text that can't pass for other lines of an error. Any text may quote a guest, an image or a
// program, so it loses its control characters, and a line such as "next: COMMAND" is marked as a quotation.
func withoutLabels(text string) string {
	return laterLabel.ReplaceAllString(stripControls(text), "\n$1> $2")
}
