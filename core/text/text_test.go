package text

import (
	"regexp"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestTemplatesAreClauses(t *testing.T) {
	if len(templates) < 80 {
		t.Fatalf("only %d templates", len(templates))
	}
	verb := regexp.MustCompile(`%`)
	known := regexp.MustCompile(`%\[[1-9]\][sqv]`)
	for name, x := range templates {
		if !regexp.MustCompile(`^[A-Z][A-Za-z0-9]+$`).MatchString(name) {
			t.Errorf("%q is not one word", name)
		}
		for _, s := range []string{x.message, x.advice} {
			if len(verb.FindAllString(s, -1)) != len(known.FindAllString(s, -1)) {
				t.Errorf("%s: %q has other places than %%[1]s, %%[1]q and %%[1]v", name, s)
			}
			hasFullStop := strings.HasSuffix(s, ".") && !strings.HasSuffix(s, "...")
			if hasFullStop || strings.TrimSpace(s) != s {
				t.Errorf("%s: %q is not a clause", name, s)
			}
		}
		if x.message == "" && x.compute == nil {
			t.Errorf("%s has no message", name)
		}
	}
}

func TestErrorSurvivesTheState(t *testing.T) {
	err := Error(logv1.ErrorCode_ERROR_CODE_INVALID, "spec.vcpus", OutOfRange, 300, 1, 256)
	message := err.Message
	advice := err.Advice
	if message != "300 is out of range" || advice != "use 1 to 256" {
		t.Errorf("%q, %q", message, advice)
	}
	Strip(err)
	if err.Message != "" || err.Advice != "" {
		t.Errorf("the state would have sentences: %v", err)
	}
	Fill(err)
	if err.Message != message || err.Advice != advice {
		t.Errorf("%q, %q", err.Message, err.Advice)
	}
}

func TestArgumentsAreBounded(t *testing.T) {
	err := Error(logv1.ErrorCode_ERROR_CODE_INVALID, "name", NameInvalid, strings.Repeat("é", 1<<20)+"\xff")
	if n := len(err.Args[0]); n > maxArgument+3 {
		t.Errorf("an argument has %d bytes", n)
	}
}

func TestUnknownReasonKeepsItsSentences(t *testing.T) {
	err := &logv1.Error{Reason: "OfANewerVersion", Message: "m", Advice: "a"}
	Strip(err)
	Fill(err)
	if err.Message != "m" || err.Advice != "a" {
		t.Errorf("%v", err)
	}
}

func TestUnknownReasonWithoutSentencesShowsItsArguments(t *testing.T) {
	err := &logv1.Error{Reason: "OfANewerVersion", Args: []string{"web", DeletedByUser.With()}}
	Fill(err)
	if want := "OfANewerVersion web deleted by a user"; err.Message != want {
		t.Errorf("%q, want %q", err.Message, want)
	}
}

func TestNodeAddressMayBeEmpty(t *testing.T) {
	for address, want := range map[string]string{"ant:2": "a machine from before the restore, at ant:2", "": "a machine from before the restore, without a network address"} {
		if got := Sentence(NodeReadmitted.With(7, NodeAddress(address))); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
