package text

import "strings"

// Formats returns the message and the advice of a template with the places for arguments; nil
// if no template has that name. Programs show sentences; this is for tests and tools.
func Formats(name string) []string {
	if t := templates[name]; t != nil {
		return []string{t.message, t.advice}
	}
	return nil
}

// Markers calls f for every marker in a string of the state, the inner ones first. An argument
// that has a marker itself is passed on as it is.
func Markers(s string, f func(name string, args []string)) {
	for s != "" {
		i := strings.IndexByte(s, begin)
		if i < 0 {
			return
		}
		s = s[i+1:]
		depth, from, parts := 0, 0, []string(nil)
		for i = 0; i < len(s) && depth >= 0; i++ {
			switch s[i] {
			case begin:
				depth++
			case next:
				if depth == 0 {
					parts, from = append(parts, s[from:i]), i+1
				}
			case end:
				depth--
			}
		}
		if depth >= 0 {
			return // truncated marker
		}
		parts = append(parts, s[from:i-1])
		for _, a := range parts[1:] {
			Markers(a, f)
		}
		f(parts[0], parts[1:])
		s = s[i:]
	}
}
