package vmm

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

// A build error reaches the cluster's log, so it must be short and valid UTF-8.
func TestObservationSanitizesBuildError(t *testing.T) {
	u := NewUnit("u1")
	u.pendingVerb, u.pendingID = Build, 1
	u.Finish(1, Done{Action: 1, UID: "u1", Err: "not text: \xff\xfe" + strings.Repeat("x", 1<<20)})
	b, err := proto.Marshal(u.Observation())
	if err != nil || len(b) > 5000 {
		t.Fatal(len(b), err)
	}
}
