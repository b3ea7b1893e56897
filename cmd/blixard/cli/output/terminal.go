package output

import (
	"bufio"
	"errors"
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
	// Done is closed by a signal such as Ctrl-C, which ends the wait for an answer. It may be nil.
	Done <-chan struct{}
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
	line, err := t.AwaitInput(t.readLine)
	if errors.Is(err, errInterrupted) { // the end of the input only ends the answer
		return err
	}

	answer := strings.ToLower(strings.TrimSpace(line))
	if answer == "y" || answer == "yes" {
		return nil
	}
	return &failure.Failure{Code: failure.ExitError, What: "nothing was changed", Next: SkipQuestion}
}

// Ask prints a prompt, and returns the words of the next line. It fails at the end of the input, and after an interruption.
func (t *Terminal) Ask(prompt string) ([]string, error) {
	fmt.Fprint(t.Err, prompt)
	line, err := t.AwaitInput(t.readLine)
	return strings.Fields(line), err
}

// AskSecret is like Ask, but returns the whole line, and doesn't show it. In must be a terminal.
func (t *Terminal) AskSecret(prompt string) (string, error) {
	fd := int(t.In.(*os.File).Fd())
	before, err := term.GetState(fd)
	if err != nil {
		return "", fmt.Errorf("hide the input: %w", err)
	}
	defer func() { _ = term.Restore(fd, before) }() // an interruption leaves the echo off

	fmt.Fprint(t.Err, prompt)
	return t.AwaitInput(func() (string, error) {
		line, err := term.ReadPassword(fd)
		fmt.Fprintln(t.Err)
		return string(line), err
	})
}

var errInterrupted = &failure.Failure{Code: failure.ExitInterrupted, What: "interrupted; nothing was changed"}

// AwaitInput returns the result of a function that reads In, or an error as soon as the command is interrupted.
// The function then continues until the process ends.
func (t *Terminal) AwaitInput(read func() (string, error)) (string, error) {
	var input string
	ended := make(chan error, 1)
	go func() {
		var err error
		input, err = read()
		ended <- err
	}()

	select {
	case <-t.Done:
		fmt.Fprintln(t.Err)
		return "", errInterrupted
	case err := <-ended:
		if t.OnAnswer != nil {
			t.OnAnswer()
		}
		return input, err
	}
}

func (t *Terminal) readLine() (string, error) { return bufio.NewReader(t.In).ReadString('\n') }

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
