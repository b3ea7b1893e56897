package abi

import (
	"fmt"
	"strings"
)

// The reason for a failed start is one string on its way through exits, statuses and events, in the format
// "CAUSE; next: REMEDY". Tables show it whole, and the error of a command shows its parts on two lines.
const remedySeparator = "; next: "

// WithRemedy returns the reason for a failed start.
func WithRemedy(cause error, remedy string) error {
	return fmt.Errorf("%w%s%s", cause, remedySeparator, remedy)
}

// CutRemedy returns the parts of such a reason. A message with several remedies stays whole, and so does one with
// several lines, which may quote the output of a program.
func CutRemedy(message string) (cause, remedy string) {
	if strings.Count(message, remedySeparator) != 1 || strings.Contains(message, "\n") {
		return message, ""
	}
	cause, remedy, _ = strings.Cut(message, remedySeparator)
	return cause, remedy
}
