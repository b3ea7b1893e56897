package text

import "fmt"

// Millis is a duration in milliseconds, as an argument of a template.
type Millis uint32

// String formats the duration as flags and spec files accept it, such as "1m30s".
func (ms Millis) String() string {
	if ms < 1000 {
		return fmt.Sprintf("%dms", uint32(ms))
	}
	s := ""
	if h := uint32(ms) / 3_600_000; h > 0 {
		s = fmt.Sprintf("%dh", h)
	}
	if m := uint32(ms) / 60_000 % 60; m > 0 {
		s += fmt.Sprintf("%dm", m)
	}
	if rest := ms % 60_000; rest > 0 {
		s += fmt.Sprintf("%gs", float64(rest)/1000)
	}
	return s
}
