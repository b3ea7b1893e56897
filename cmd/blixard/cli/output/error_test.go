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

func TestPrintErrorMovesTheRemedyOfAFailedStartToNext(t *testing.T) {
	var out strings.Builder
	(&Terminal{Err: &out}).PrintError(&failure.Failure{What: "a", Why: "b; next: c", Next: "d"}, "")
	if want := "blixard: a\n  why:     b\n  next:    c; d\n"; out.String() != want {
		t.Errorf("the error is:\n%s", &out)
	}
}
