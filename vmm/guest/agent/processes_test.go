package agent

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/blixard/blixard/vmm/guest/abi"
)

func TestProcessesAreReadFromProc(t *testing.T) {
	root := fstest.MapFS{}
	for name, text := range map[string]string{
		"etc/passwd":      "www:x:33:34::/var/www:/bin/false\n",
		"proc/uptime":     "100.00 7.00\n",
		"proc/10/stat":    "10 (a) S (b) Z 9 1 1 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 9900 0\n",
		"proc/10/status":  "Name:\tx\nUid:\t7\t7\t7\t7\n",
		"proc/9/stat":     "9 (sh) S 0 1 1 34818 -1 0 0 0 0 0 150 50 0 0 20 0 1 0 4000 0\n",
		"proc/9/status":   "Name:\tsh\nUid:\t0\t33\t0\t0\n",
		"proc/9/cmdline":  "sh\x00-c\x00\x1b[2J\x00",
		"proc/11/cmdline": "has ended meanwhile",
	} {
		root[name] = &fstest.MapFile{Data: []byte(text)}
	}
	got := fmt.Sprint(must(decodeProcesses(string(must(encodeProcesses(must(fs.Sub(root, "proc")), readEntries(root, "etc/passwd", passwdFields)))))))
	if want := "[{9 0 www pts/2 1m0s 2s sh -c  [2J} {10 9 7  1s 0s [a) S (b] <defunct>}]"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	list := must(connectTo(t, &Server{}).ListProcesses(t.Context()))
	if !slices.ContainsFunc(list, func(p Process) bool { return int(p.PID) == os.Getpid() && int(p.ParentPID) == os.Getppid() }) {
		t.Errorf("this process is missing: %v", list)
	}
}

func TestListOfProcessesIsNotTrusted(t *testing.T) {
	if p := must(decodeProcesses(`{"user":"\u001b[2J","terminal":"\n","command":"\r"}`))[0]; p.User+p.Terminal+p.Command != " [2J  " {
		t.Errorf("%#v", p)
	}
	for _, lines := range []string{"{", strings.Repeat("{}\n", maxProcesses+1)} {
		if _, err := decodeProcesses(lines); err == nil {
			t.Errorf("%.20q is accepted", lines)
		}
	}
	if _, err := new(processBuffer).Write(make([]byte, maxProcessBytes+1)); err == nil {
		t.Error("the size is not limited")
	}
}

func TestLogMarksStandardError(t *testing.T) {
	var log strings.Builder
	fmt.Fprint(abi.LogWriter{To: &log}, "out \xfe\xff")
	fmt.Fprint(abi.LogWriter{To: &log, Stderr: true}, "one\ntwo \xff")
	if want := "out \uFFFD\uFFFD\xfeone\n\xfetwo \uFFFD\xff"; log.String() != want {
		t.Errorf("%q, want %q", &log, want)
	}
}
