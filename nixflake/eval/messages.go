package eval

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The text in this file is only shown to the user, so another wording of Nix causes no wrong decision.

// Cause returns the last error in the messages of Nix as one line, or else fallback.
func Cause(lines []string, fallback string) string {
	for i, line := range slices.Backward(lines) {
		line = strings.TrimSpace(line)
		switch {
		case line == "Failed assertions:": // NixOS lists them below an empty "error:"
			return strings.Join(strings.Fields(strings.Join(lines[i:], " ")), " ")
		case strings.HasPrefix(line, "error: "):
			return line
		}
	}
	return fallback
}

// tail keeps the end of what is written to it.
type tail struct{ text []byte }

func (t *tail) Write(p []byte) (int, error) {
	const maxBytes = 4 << 20 // the trace of a NixOS system has hundreds of kilobytes
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-maxBytes):]
	return len(p), nil
}

// colour matches the escape sequences that Nix code, and some messages of Determinate Nix, print despite NO_COLOR.
var colour = regexp.MustCompile("\x1b\\[[0-9;]*m")

func (t *tail) lines() (lines []string) {
	for line := range strings.Lines(colour.ReplaceAllString(strings.ToValidUTF8(string(t.text), "?"), "")) {
		line = strings.TrimRight(line, " \n")
		if strings.TrimSpace(line) != "" && !IsNoise(line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// IsNoise reports whether a line is the warning of another Nix about one of DeterminateOptions.
func IsNoise(line string) bool {
	name, isUnknown := strings.CutPrefix(line, "warning: unknown setting ")
	return isUnknown && slices.Contains(DeterminateOptions, strings.Trim(name, "'"))
}

// beginMark is traced before a question to Lix. Lix prints the warnings of Nix code in the same form as its own, most of
// which concern the inputs and come before this mark.
const beginMark = "the evaluation begins"

// warnings returns the first warnings that Nix code has printed, such as those of NixOS.
func (t *tail) warnings() (list []string) {
	const maxWarnings = 20
	hasBegun := false
	for _, line := range t.lines() {
		hasBegun = hasBegun || line == "trace: "+beginMark

		// Older versions of nixpkgs print them as traces.
		prefix, text, isWarning := strings.Cut(line, "warning: ")
		isFromCode := prefix == "evaluation " || strings.HasPrefix(prefix, "trace: ") || (prefix == "" && hasBegun)
		text = fmt.Sprintf("%.400s", text)
		if isWarning && isFromCode && !slices.Contains(list, text) {
			list = append(list, text)
		}
	}
	return list[:min(len(list), maxWarnings)]
}
