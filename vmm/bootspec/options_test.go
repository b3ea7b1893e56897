package bootspec

import (
	"fmt"
	"math"
	"testing"
)

func TestOptionsHaveMeaningOfDocker(t *testing.T) {
	for _, c := range []struct{ got, want string }{
		{fmt.Sprintln(ParseExtraHost("db:2001:db8::7")), "db 2001:db8::7 true"},
		{fmt.Sprintln(ParseExtraHost("db=[::1]")), "db ::1 true"},
		{fmt.Sprintln(ParseUlimit("nofile=64")), "7 64 64 true"},
		{fmt.Sprintln(ParseUlimit("rttime=1:-1")), fmt.Sprint("15 1 ", uint64(math.MaxUint64), " true")},
		{fmt.Sprintln(ParseTmpfs("/run/")), "/run 14  true"},
		{fmt.Sprintln(ParseTmpfs("/run:exec,size=1m,ro,mode=700")), "/run 7 size=1m,mode=700 true"},
		{fmt.Sprintf("%x\n", DroppedCapabilities(nil, []string{"NET_ADMIN"})), "0"},
		{fmt.Sprintf("%x\n", ^DroppedCapabilities([]string{"all"}, []string{"cap_net_admin"})), "1000"},
		{fmt.Sprintf("%x\n", ^DroppedCapabilities([]string{"CHOWN"}, nil)), "a80425fa"},
		{fmt.Sprintf("%x\n", DroppedCapabilities([]string{"CHECKPOINT_RESTORE"}, []string{"ALL"})), "10000000000"},
	} {
		if c.got != c.want+"\n" {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
}
