package output

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Date formats a time in UTC, to the minute.
func Date(t *timestamppb.Timestamp) string { return t.AsTime().Format("2006-01-02 15:04 UTC") }

// OneLine replaces newlines and other control characters with spaces, so that untrusted text cannot
// control the terminal.
func OneLine(s string) string { return strings.ReplaceAll(stripControls(s), "\n", " ") }

// stripControls is like OneLine, but keeps newlines.
func stripControls(s string) string {
	return strings.Map(func(r rune) rune {
		movesText := unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
		if movesText && r != '\n' {
			return ' '
		}
		return r
	}, s)
}

// Labels formats labels as a=1,b=2, sorted by key.
func Labels(labels map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return strings.Join(pairs, ",")
}

// CamelCase converts PREFIX_ROAD_RUNNER to RoadRunner.
func CamelCase(s, prefix string) string {
	s = strings.TrimPrefix(s, prefix)
	if s == "UNSPECIFIED" {
		return ""
	}

	var b strings.Builder
	for word := range strings.SplitSeq(s, "_") {
		b.WriteString(word[:1] + strings.ToLower(word[1:]))
	}
	return b.String()
}

// KebabCase converts PREFIX_ROAD_RUNNER to road-runner.
func KebabCase(s, prefix string) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(s, prefix)), "_", "-")
}

// Size formats a configured size, rounded down to whole MiB, such as "512Mi", "20Gi" or "1Ti".
func Size(bytes uint64) string {
	const (
		mibPerGiB = 1 << 10
		mibPerTiB = 1 << 20
	)

	mib := bytes >> 20
	switch {
	case mib == 0:
		return "0"
	case mib%mibPerTiB == 0:
		return fmt.Sprintf("%dTi", mib/mibPerTiB)
	case mib >= 10*mibPerGiB:
		return fmt.Sprintf("%.0fGi", float64(mib)/mibPerGiB)
	}
	return fmt.Sprintf("%dMi", mib)
}

// Count returns a count with its noun, such as "1 disk" or "2 disks".
func Count(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}

// Bytes formats a measured size, such as "1.5 MiB".
func Bytes(n uint64) string {
	switch {
	case n < 1<<10:
		return fmt.Sprintf("%d B", n)
	case n < 1<<20:
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	case n < 1<<30:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	}
	return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
}

// Age formats the time since t, such as "5m", or returns "" for nil.
func Age(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}

	age := max(time.Since(t.AsTime()), 0)
	switch {
	case age < 2*time.Minute:
		return fmt.Sprintf("%ds", int(age.Seconds()))
	case age < 2*time.Hour:
		return fmt.Sprintf("%dm", int(age.Minutes()))
	case age < 48*time.Hour:
		return fmt.Sprintf("%dh", int(age.Hours()))
	}
	return fmt.Sprintf("%dd", int(age.Hours()/24))
}

// ElideLines indents a text for an error message, and limits its number of lines. The middle is
// dropped, because Nix prints the failure first and the cause last.
func ElideLines(s string, limit int) string {
	lines := strings.Split(stripControls(strings.TrimSpace(s)), "\n")
	if len(lines) > limit {
		lastLines := lines[len(lines)-(limit-2):] // the first line and the dots count, too
		lines = slices.Concat(lines[:1], []string{"..."}, lastLines)
	}
	return strings.Join(lines, "\n"+detailIndent)
}

// FirstLine returns the first line of s, followed by "..." if there are more.
func FirstLine(s string) string {
	first, rest, _ := strings.Cut(strings.TrimSpace(s), "\n")
	if rest != "" {
		first += " ..."
	}
	return first
}

// Shorten limits a text to a number of runes, and marks a cut with an ellipsis.
func Shorten(s string, limit int) string {
	if r := []rune(s); len(r) > limit {
		return string(r[:limit-1]) + "…"
	}
	return s
}
