package client_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"testing"
)

// The Python and JavaScript clients discard an incomplete step, and read everything again after a
// compaction.
func TestFollowInOtherLanguages(t *testing.T) {
	for _, test := range []struct {
		directory string
		command   []string
	}{
		{"python", []string{"python3", "-c", `
import sys
from blixard import Client
for revision, vms in Client([sys.argv[1]]).follow("vm"):
    print(revision, *[vm["name"] for vm in vms])
    if revision == 9:
        break
`}},
		{"typescript", []string{"node", "--input-type=module", "-e", `
import { Client } from "./index.js";
for await (const { revision, resources } of new Client([process.argv[1]]).follow("vm")) {
  console.log(revision, ...resources.map((vm) => vm.name));
  if (revision === 9) process.exit();
}
`}},
	} {
		t.Run(test.directory, func(t *testing.T) {
			if _, err := exec.LookPath(test.command[0]); err != nil {
				t.Skipf("%s is not installed, which scripts/test does", test.command[0])
			}
			calls := 0
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				calls++
				want := map[int]string{1: "0", 2: "5", 3: "5", 4: "0"}[calls]
				if got := r.URL.Query().Get("revision"); got != want {
					t.Errorf("call %d is for revision %s, want %s", calls, got, want)
				}
				switch calls {
				case 1:
					fmt.Fprintln(w, `{"revision":"5","vms":[{"name":"a","uid":"1"}]}`)
				case 2:
					fmt.Fprintln(w, `{"vms":[{"name":"cut","uid":"2"}]}`)
				case 3:
					w.Header().Set("Blixard-Reason", "Compacted")
					w.WriteHeader(http.StatusBadRequest)
					fmt.Fprint(w, `{"code":"out_of_range","message":"too old"}`)
				case 4:
					fmt.Fprintln(w, `{"vms":[{"name":"b","uid":"3"}]}`)
					fmt.Fprintln(w, `{"revision":"9","vms":[{"name":"c","uid":"4"}]}`)
				}
			}))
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
