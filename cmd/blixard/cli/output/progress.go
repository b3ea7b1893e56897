package output

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

// terminalWidth returns the number of columns of a terminal, or 0 if that is unknown.
func terminalWidth(w any) int {
	if f, ok := w.(*os.File); ok {
		width, _, _ := term.GetSize(int(f.Fd())) // 0 with an error
		return width
	}
	return 0
}

// eraseLine moves the cursor to the beginning of its line, and erases the line.
const eraseLine = "\r\x1b[K"

// Progress is a status line that each update overwrites. Without a terminal, nothing is printed.
type Progress struct {
	w     io.Writer
	drawn bool
}

// NewProgress returns a status line on standard error.
func (t *Terminal) NewProgress() *Progress {
	if t.Quiet || !IsTerminal(t.Err) {
		return &Progress{}
	}
	return &Progress{w: t.Err}
}

// IsVisible reports whether the line is drawn at all.
func (p *Progress) IsVisible() bool { return p.w != nil }

// Set replaces the text of the line.
func (p *Progress) Set(format string, args ...any) {
	if p.w == nil {
		return
	}

	text := fmt.Sprintf(format, args...)
	if width := terminalWidth(p.w); width > 1 { // a wrapped line cannot be overwritten
		text = Shorten(text, width-1)
	}
	fmt.Fprint(p.w, eraseLine+text)
	p.drawn = true
}

// Clear removes the line.
func (p *Progress) Clear() {
	if p.drawn {
		fmt.Fprint(p.w, eraseLine)
		p.drawn = false
	}
}

// Throttle throttles progress where a line cannot be overwritten, as in the log of a script. A text is
// printed once, after it has been unchanged for 3 seconds.
type Throttle struct {
	text    string
	since   time.Time
	printed bool
}

// ShouldPrint reports whether the current text is due.
func (w *Throttle) ShouldPrint(text string, now time.Time) bool {
	if text != w.text {
		*w = Throttle{text: text, since: now}
	}
	if w.printed || now.Sub(w.since) < 3*time.Second {
		return false
	}
	w.printed = true
	return true
}
