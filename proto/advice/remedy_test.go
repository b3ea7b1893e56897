package advice_test

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"github.com/blixard/blixard/proto/advice"
)

func TestRemedySurvivesWrappingAndTheState(t *testing.T) {
	err := fmt.Errorf("start: %w", advice.StopService.For(fs.ErrExist, "microvm@my db"))
	if !errors.Is(err, fs.ErrExist) {
		t.Error("the cause is lost")
	}

	cause, remedy := advice.CutRemedy(advice.RemedyOf(err).After(err.Error()))
	if cause != "start: file already exists" || remedy.String() != `stop it with 'systemctl stop "microvm@my db"'` {
		t.Errorf("the cause is %q, and the remedy %q", cause, remedy)
	}
}

func TestOtherMessagesHaveNoRemedy(t *testing.T) {
	stored := advice.CreateDirectory.With("/srv/data").After("it is missing")
	for name, message := range map[string]string{
		"a message of 0.1.0":           "it is missing; next: mount it",
		"a copy in the output":         advice.Unmarked(stored),
		"a truncated path":             stored[:len(stored)-3],
		"an argument of a template":    "\x1eNoHostCan\x1d" + stored + "\x1f",
		"a remedy of a newer version":  advice.RemedyName("RemedyNew").With().After("it is missing"),
		"the marker of a text instead": "it is missing; \x1eWaitFailed\x1da\x1db\x1dc\x1f",
	} {
		if cause, remedy := advice.CutRemedy(message); cause != message || remedy != nil {
			t.Errorf("%s: the cause is %q, and the remedy %q", name, cause, remedy)
		}
	}
}
