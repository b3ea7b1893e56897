package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/vmm/testtier"
)

// The Python and JavaScript clients discard an incomplete step, and read everything again after a
// compaction.
func TestFollowInOtherLanguages(t *testing.T) {
	for _, test := range []struct {
		directory string
		command   []string
	}{
		{"python", []string{".venv/bin/python", "-c", `
import sys
from blixard import Client
from blixard.v1.watch_pb import Kind
for revision, vms in Client([sys.argv[1]]).follow(Kind.VM):
    print(revision, *[vm.name for vm in vms])
    if revision == 9:
        break
`}},
		{"typescript", []string{"node", "--input-type=module", "-e", `
import { Client } from "blixard";
for await (const { revision, resources } of new Client([process.argv[1]]).follow("vms")) {
  console.log(String(revision), ...resources.map((vm) => vm.name));
  if (revision === 9n) process.exit();
}
`}},
	} {
		t.Run(test.directory, func(t *testing.T) {
			skipUnlessBuilt(t, test.directory)
			server := httptest.NewServer(brokenWatches(t))
			defer server.Close()
			cmd := exec.CommandContext(t.Context(), test.command[0], append(test.command[1:], server.URL)...)
			cmd.Dir = test.directory
			out, err := cmd.CombinedOutput()
			if want := "5 a\n9 b c\n"; err != nil || string(out) != want {
				t.Errorf("%v, printed %q, want %q", err, out, want)
			}
		})
	}
}

func skipUnlessBuilt(t *testing.T, language string) {
	testtier.SkipIfQuick(t, "Python or Node.js")
	build := map[string]struct{ result, command string }{
		"python":     {"python/blixard/v1", "scripts/python-client"},
		"typescript": {"typescript/dist/index.js", "scripts/web client"},
	}[language]
	if _, err := os.Stat(build.result); err != nil {
		t.Skipf("the client is not built, which '%s' does", build.command)
	}
}

// brokenWatches serves four watches. The second ends within a step, and the third is compacted.
func brokenWatches(t *testing.T) http.Handler {
	script := []struct {
		revision string
		answers  []string // nil: compacted
	}{
		{"0", []string{`{"revision":"5","vms":[{"name":"a","uid":"1"}]}`}},
		{"5", []string{`{"vms":[{"name":"cut","uid":"2"}]}`}},
		{"5", nil},
		{"0", []string{`{"vms":[{"name":"b","uid":"3"}]}`, `{"revision":"9","vms":[{"name":"c","uid":"4"}]}`}},
	}
	next := func(revision string) []string {
		call := script[0]
		if script = script[1:]; revision != call.revision {
			t.Errorf("a call is for revision %s, want %s", revision, call.revision)
		}
		return call.answers
	}
	mux := http.NewServeMux()
	const procedure = blixardv1connect.WatchServiceWatchProcedure
	mux.Handle(procedure, connect.NewServerStreamHandlerSimple(procedure,
		func(_ context.Context, req *blixardv1.WatchRequest, stream *connect.ServerStream[blixardv1.WatchResponse]) (err error) {
			answers := next(fmt.Sprint(req.Revision))
			if answers == nil {
				compacted := connect.NewError(connect.CodeOutOfRange, errors.New("too old"))
				compacted.AddDetail(must(connect.NewErrorDetail(&blixardv1.Error{Reason: "Compacted"})))
				return compacted
			}
			for _, answer := range answers {
				m := &blixardv1.WatchResponse{}
				err = errors.Join(err, protojson.Unmarshal([]byte(answer), m), stream.Send(m))
			}
			return err
		}))
	return mux
}
