package output

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

func TestErrorsHaveDocumentedExitCodes(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/exit-codes.md")
	if err != nil {
		t.Fatal(err)
	}
	refusal := func(code logv1.ErrorCode) error { return apierr.Wire(apierr.Refuse(code, "", "refused", "")) }
	for meaning, list := range map[string][]error{
		"The command succeeded":             {nil},
		"An error":                          {errors.New("broken")},
		"Wrong usage or input":              {failure.Usagef("wrong"), refusal(logv1.ErrorCode_ERROR_CODE_INVALID)},
		"The resource was not found":        {refusal(logv1.ErrorCode_ERROR_CODE_NOT_FOUND)},
		"A conflict with the present state": {refusal(logv1.ErrorCode_ERROR_CODE_CONFLICT), refusal(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION)},
		"The servers have no quorum":        {refusal(logv1.ErrorCode_ERROR_CODE_NO_QUORUM)},
		"The time limit":                    {context.DeadlineExceeded},
		"The command has run, but a part":   {&failure.Failure{Code: failure.ExitPartial}},
		"You are not permitted":             {refusal(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED), refusal(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED)},
		"The command was interrupted":       {&failure.Failure{Code: failure.ExitInterrupted}},
	} {
		for _, err := range list {
			if row := fmt.Sprintf("| %d | %s", (&Terminal{Err: io.Discard}).PrintError(err, ""), meaning); !strings.Contains(string(page), row) {
				t.Errorf("%v: docs/reference/exit-codes.md lacks the row %s", err, row)
			}
		}
	}
}

func TestPrintErrorShowsCauseAdviceAndRequest(t *testing.T) {
	var out strings.Builder
	err := &failure.RequestError{ID: "7-a", Err: &failure.Failure{Code: failure.ExitConflict, What: "a", Why: "b", Next: "c"}}
	code := (&Terminal{Err: &out}).PrintError(err, "other")
	if want := "blixard: a\n  why:     b\n  next:    c\n  request: 7-a\n"; code != failure.ExitConflict || out.String() != want {
		t.Errorf("exit code %d:\n%s", code, &out)
	}
}

func TestQuotedTextWritesNoLineOfAnError(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"the format of 0.1.0":   {"b; next: c", "b; next: c"},
		"a newline":             {"b\n  next:    c", "b\n             > next:    c"},
		"an invisible prefix":   {"b\n\u200bWhy: c", "b\n           > \u200bWhy: c"},
		"a carriage return":     {"b\r  next: c", "b   next: c"},
		"an escape sequence":    {"b\x1b[Enext: c", "b [Enext: c"},
		"a separator of lines":  {"b\u2028next: c", "b next: c"},
		"an ordinary next line": {"b\n  at a.nix:1", "b\n             at a.nix:1"},
	} {
		var out strings.Builder
		(&Terminal{Err: &out}).PrintError(&failure.Failure{What: "a", Why: c.text, Next: "d"}, "")
		if want := "blixard: a\n  why:     " + c.want + "\n  next:    d\n"; out.String() != want {
			t.Errorf("%s: got %q, want %q", name, &out, want)
		}
	}
}

func TestPlainErrorWritesNoNextLine(t *testing.T) {
	var out strings.Builder
	(&Terminal{Err: &out}).PrintError(errors.New("the registry has answered: no\n  next:    c"), "")
	if want := "blixard: the registry has answered: no\n  > next:    c\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}
