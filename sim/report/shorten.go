package report

import (
	"regexp"
	"slices"
	"strings"
)

// These match the beginning of a printed message. The group of partOfReport is a uid.
var (
	aboutHost    = regexp.MustCompile(`\b(?:facts|network):\{`)
	partOfReport = regexp.MustCompile(`\b(?:observations|changed|orphans):\{uid:"([^"]*)"(?:\([^)]*\))?`)
)

// dropNoise returns a long line without the facts and the network of a host, and then without the parts of a report
// that are about other records than the subjects.
func dropNoise(line string, subjects []*subject) string {
	for _, pattern := range []*regexp.Regexp{aboutHost, partOfReport} {
		// From the end, so that the earlier positions stay valid.
		for _, match := range slices.Backward(pattern.FindAllStringSubmatchIndex(line, -1)) {
			if len(line) <= maxNoisyLength {
				return line
			}

			isAbout := func(s *subject) bool { return s.aliases[line[match[2]:match[3]]] }
			if pattern == partOfReport && slices.ContainsFunc(subjects, isAbout) {
				continue
			}
			line = line[:match[1]] + " ..." + afterMessage(line[match[1]:])
		}
	}
	return line
}

// afterMessage returns the rest of a line that begins within a printed message, from the closing brace of that message.
func afterMessage(line string) string {
	depth := 1
	for i, c := range []byte(maskQuoted(line)) {
		switch c {
		case '{':
			depth++
		case '}':
			depth--
		}
		if depth == 0 {
			return line[i:]
		}
	}
	return ""
}

// maskQuoted returns a line of the same length, in which quoted values have no spaces or braces.
func maskQuoted(line string) string {
	return quotedValue.ReplaceAllStringFunc(line, func(value string) string { return strings.Repeat("_", len(value)) })
}

// shorten cuts whole fields out of the middle of a long line, because the end has the last write, such as a deletion.
func shorten(line string, length int) string {
	if len(line) <= length {
		return line
	}

	masked := maskQuoted(line)
	tailLength := length / 4
	headEnd := max(0, strings.LastIndexByte(masked[:length-tailLength], ' '))
	_, tail, _ := strings.Cut(masked[len(line)-tailLength:], " ")
	return strings.TrimSpace(line[:headEnd] + " ... " + line[len(line)-len(tail):])
}
