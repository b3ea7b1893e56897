package lifecycle

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestCheck(t *testing.T) {
	const (
		onFirst  = "created{} node_id:1 "
		onSecond = "created{} node_id:2 "
		allowed  = "<nil>"
	)
	for name, c := range map[string]struct{ old, next, want string }{
		"a host creates the file":      {"pending{} node_id:1", onFirst, allowed},
		"a move switches":              {onFirst + "copies{node_id:2 arriving{}}", onSecond + "copies{node_id:1 old{}}", allowed},
		"a copy becomes an orphan":     {onFirst + "copies{node_id:2 old{}}", onFirst, allowed},
		"data would be created again":  {onFirst, "pending{} node_id:1", "is created, and would be pending"},
		"a deletion is undone":         {"deleting{} node_id:1", onFirst, "is deleting, and would be created"},
		"the state is forgotten":       {onFirst, "node_id:1", "without a state"},
		"a replaced disk returns":      {onFirst + "role:VOLUME_ROLE_REPLACED", onFirst, "is replaced, and would be current"},
		"a host without a copy writes": {onFirst, onSecond, "is absent, and would be the writer"},
		"an old copy writes":           {onFirst + "copies{node_id:2 old{}}", onSecond, "is old, and would be the writer"},
		"a removed copy writes":        {onFirst + "copies{node_id:2 removing{}}", onSecond, "is removing, and would be the writer"},
		"a new mirror is in sync":      {onFirst, onFirst + "copies{node_id:2 mirror{state:MIRROR_STATE_IN_SYNC}}", "would be in sync"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := fmt.Sprint(Check(parse(t, c.old), parse(t, c.next))); !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func parse(t *testing.T, text string) *logv1.ClusterVolume {
	t.Helper()
	volume := &logv1.ClusterVolume{}
	if err := prototext.Unmarshal([]byte(text), volume); err != nil {
		t.Fatal(err)
	}
	return volume
}
