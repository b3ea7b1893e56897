package text

import "fmt"

// Millis is a duration in milliseconds, as an argument of a template.
type Millis uint32

// String formats the duration as flags and spec files accept it, such as "1m30s".
func (ms Millis) String() string {
	const (
		second = 1000
		minute = 60 * second
		hour   = 60 * minute
	)
	if ms < second {
		return fmt.Sprintf("%dms", uint32(ms))
	}

	s := ""
	if hours := uint32(ms) / hour; hours > 0 {
		s = fmt.Sprintf("%dh", hours)
	}
	if minutes := uint32(ms) % hour / minute; minutes > 0 {
		s += fmt.Sprintf("%dm", minutes)
	}
	if rest := ms % minute; rest > 0 {
		s += fmt.Sprintf("%gs", float64(rest)/second)
	}
	return s
}
