package text

import "strings"

// Formats returns the message and the advice of a template with the places for arguments; nil
// if no template has that name. Programs show sentences, not these formats.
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
		parts, rest, ok := splitMarker(s[i+1:])
		if !ok {
			return
		}

		name := parts[0]
		args := parts[1:]
		for _, arg := range args {
			Markers(arg, f)
		}
		f(name, args)
		s = rest
	}
}

// NameOf returns the name of the template of a marker, or "".
func NameOf(marker string) (outermost string) {
	Markers(marker, func(name string, _ []string) { outermost = name })
	return outermost
}

// IsIn reports whether a string of the state has a marker of the template, at any depth.
func (t *Template) IsIn(s string) (found bool) {
	Markers(s, func(name string, _ []string) { found = found || name == t.Name })
	return found
}

// splitMarker returns the name and the arguments of a marker, and the text after it. s starts at the name.
// ok is false if the marker is truncated.
func splitMarker(s string) (parts []string, rest string, ok bool) {
	depth := 0 // of the markers inside the arguments
	from := 0  // where the present part begins
	for i := range len(s) {
		switch {
		case s[i] == begin:
			depth++
		case s[i] == next && depth == 0:
			parts = append(parts, s[from:i])
			from = i + 1
		case s[i] == end && depth == 0:
			return append(parts, s[from:i]), s[i+1:], true
		case s[i] == end:
			depth--
		}
	}
	return nil, "", false
}
