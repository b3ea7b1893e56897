package output

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Terminal holds the standard files of a command, and the flags that control their use.
type Terminal struct {
	In       io.Reader
	Out, Err io.Writer
	Format   Format
	Yes      bool // -y answers all questions
	Quiet    bool // no progress is shown
	// OnAnswer is called when the user has answered a question; it may be nil.
	OnAnswer func()
}

// IsTerminal reports whether a reader or a writer is a terminal device.
func IsTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// IsInteractive reports whether the user can answer a prompt.
func (t *Terminal) IsInteractive() bool { return IsTerminal(t.Err) && IsTerminal(t.In) }

// CanConfirm reports whether Confirm gets a real answer, from -y or from the user.
func (t *Terminal) CanConfirm() bool { return t.Yes || t.IsInteractive() }

// SkipQuestion is the advice after a question that was not answered with yes.
const SkipQuestion = "-y skips the question"

// Confirm prompts the user, and returns an error unless the answer is yes. With -y or without a
// terminal, it returns nil.
func (t *Terminal) Confirm(what string) error {
	if t.Yes || !t.IsInteractive() {
		return nil
	}

	fmt.Fprintf(t.Err, "%s [y/N] ", what)
	line, _ := bufio.NewReader(t.In).ReadString('\n') // the end of the input also ends the answer
	if t.OnAnswer != nil {
		t.OnAnswer()
	}

	answer := strings.ToLower(strings.TrimSpace(line))
	if answer == "y" || answer == "yes" {
		return nil
	}
	return &failure.Failure{Code: failure.ExitError, What: "nothing was changed", Next: SkipQuestion}
}

// Ask prints a prompt, and returns the words of the next line. It fails when the input or ctx ends.
func (t *Terminal) Ask(ctx context.Context, prompt string) ([]string, error) {
	fmt.Fprint(t.Err, prompt)

	var line string
	read := make(chan error, 1)
	go func() {
		var err error
		line, err = bufio.NewReader(t.In).ReadString('\n')
		read <- err
	}()

	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case err := <-read:
		if t.OnAnswer != nil {
			t.OnAnswer()
		}
		return strings.Fields(line), err
	}
}

// RequireConsent lists some names and asks a question about them. Unlike Confirm, it fails if the user can't answer.
func (t *Terminal) RequireConsent(question string, names []string) error {
	if t.Yes {
		return nil
	}

	fmt.Fprintln(t.Err, strings.Join(names, "\n"))
	if !t.IsInteractive() {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "nothing was changed",
			Why:  fmt.Sprintf("the question %q requires a terminal", question),
			Next: SkipQuestion,
		}
	}
	return t.Confirm(question)
}
