package confine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

var errRejected = errors.New("rejected")

var testJob = Job[string, string]{Name: "test-job", Errors: []error{errRejected}, Work: act}

func init() { testJob.ServeIfChild() }

var allocated []byte

// act does what a parser might do, also after an attacker has taken it over.
func act(action string, input io.Reader, files []*os.File) (result string, err error) {
	switch action {
	case "copy":
		_, err = io.Copy(files[0], input)
	case "reject":
		err = fmt.Errorf("the input is %w", errRejected)
	case "open":
		_, err = os.ReadFile("/etc/passwd")
	case "connect":
		_, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	case "execute":
		err = unix.Exec("/bin/sh", nil, nil)
	case "signal":
		err = unix.Kill(1, 0)
	case "read the environment":
		result = os.Getenv("SECRET")
	case "allocate":
		allocated = make([]byte, 2*jobMemoryBytes)
	case "panic":
		panic("a bug")
	case "flood":
		result = strings.Repeat("x", maxAnswerBytes)
	case "hang":
		fmt.Fprintln(files[0], os.Getpid())
		time.Sleep(time.Hour)
	}
	return result, err
}

func endlessInput(w io.Writer) error {
	_, err := io.Copy(w, rand.Reader)
	return err
}

func TestJobReachesNothingOfItsHost(t *testing.T) {
	for _, action := range []string{"open", "connect", "execute", "signal"} {
		if _, err := testJob.Run(t.Context(), action, NoInput); !errors.Is(err, unix.ENOSYS) {
			t.Errorf("%s: got %v, want the refusal of the filter", action, err)
		}
	}

	t.Setenv("SECRET", "key")
	if got, err := testJob.Run(t.Context(), "read the environment", NoInput); err != nil || got != "" {
		t.Errorf("the job has read %q: %v", got, err)
	}
}

func TestCrashOfAJobIsAnError(t *testing.T) {
	for action, want := range map[string]string{"allocate": "2 GiB of memory", "panic": "panic: a bug", "flood": "exceeds 4 MiB"} {
		if _, err := testJob.Run(t.Context(), action, NoInput); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", action, err, want)
		}
	}
}

func TestJobReturnsTheFirstCause(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()

	if _, err := testJob.Run(t.Context(), "reject", endlessInput); !errors.Is(err, errRejected) {
		t.Errorf("a rejected input: %v", err)
	}
	if _, err := testJob.Run(t.Context(), "copy", endlessInput, full); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("a full disk: %v", err)
	}
	brokenSource := func(io.Writer) error { return unix.EPIPE }
	if _, err := testJob.Run(t.Context(), "copy", brokenSource, full); !errors.Is(err, unix.EPIPE) {
		t.Errorf("a broken source: %v", err)
	}
}

func TestJobHasNoCapabilitiesAndEndsWithItsContext(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	ctx, cancel := context.WithCancel(t.Context())
	inspect := func(io.Writer) error {
		defer cancel()
		w.Close()
		var pid int
		if _, err := fmt.Fscan(r, &pid); err != nil {
			return err
		}
		testtier.WantUnprivileged(t, pid)
		return nil
	}
	if _, err := testJob.Run(ctx, "hang", inspect, w); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
