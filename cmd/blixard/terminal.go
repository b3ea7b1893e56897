package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"golang.org/x/term"
)

func isTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalWidth returns the number of columns of a terminal, or 0 if that is unknown.
func terminalWidth(w any) int {
	if f, ok := w.(*os.File); ok {
		width, _, _ := term.GetSize(int(f.Fd())) // 0 with an error
		return width
	}
	return 0
}

// progress is a status line that each update overwrites. Without a terminal, nothing is printed.
type progress struct {
	w     io.Writer
	drawn bool
}

func (t *terminal) newProgress() *progress {
	if !t.tty {
		return &progress{}
	}
	return &progress{w: t.err}
}

func (p *progress) setLine(format string, args ...any) {
	if p.w == nil {
		return
	}
	text := fmt.Sprintf(format, args...)
	if n := terminalWidth(p.w); n > 1 { // a wrapped line cannot be overwritten
		text = daemon.Shorten(text, n-1)
	}
	fmt.Fprintf(p.w, "\r\x1b[K%s", text)
	p.drawn = true
}

func (p *progress) clearLine() {
	if p.drawn {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.drawn = false
	}
}

// isInteractive reports whether the user can answer a prompt.
func (t *terminal) isInteractive() bool { return t.tty && isTerminal(t.in) }

// confirm prompts the user, and returns an error unless the answer is yes. With -y or without a
// terminal, it returns nil.
func (t *terminal) confirm(g *Globals, what string) error {
	if g.Yes || !t.isInteractive() {
		return nil
	}
	fmt.Fprintf(t.err, "%s [y/N] ", what)
	line, _ := bufio.NewReader(t.in).ReadString('\n')
	if t.onAnswer != nil {
		t.onAnswer()
	}
	if a := strings.ToLower(strings.TrimSpace(line)); a == "y" || a == "yes" {
		return nil
	}
	return &failure.Failure{Code: failure.ExitError, What: "nothing was changed", Next: "-y skips the question"}
}
