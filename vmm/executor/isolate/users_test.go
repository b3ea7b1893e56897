package isolate

import (
	"os/user"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/shim"
)

func TestEachVMGetsOwnUser(t *testing.T) {
	for _, bad := range []string{"0-5", "9-3", "root", "no-such-user-here", "1-4294967295", "5-"} {
		if u, err := NewUsers(bad, t.TempDir()); err == nil {
			t.Errorf("%s: %+v", bad, u)
		}
	}
	u, err := NewUsers("200-202", t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	of := func(uid string, had *shim.User) *shim.User {
		t.Helper()
		user, err := u.Assign(uid, had)
		if err != nil {
			t.Fatal(err)
		}
		return user
	}
	a := of("a", nil)
	b := of("b", nil)
	c := of("c", nil)
	if a.UID == b.UID || b.UID == c.UID || a.UID == c.UID || a.GID != 200 || c.UID > 202 {
		t.Errorf("%+v %+v %+v", a, b, c)
	}
	if again := of("b", b); again.UID != b.UID {
		t.Errorf("another user at the next start: %+v", again)
	}
	if d := of("d", nil); d.UID < 200 || d.UID > 202 { // more VMs than users
		t.Errorf("%+v", d)
	}
	u.Release("d")
	u.Release("b")
	if e := of("e", &shim.User{UID: 9}); e.UID != b.UID {
		t.Errorf("the one that is free is %d, not %d", b.UID, e.UID)
	}
}

// The host's own processes run as the last user.
func TestShortLivedVMsNeverGetLastUser(t *testing.T) {
	u, _ := NewUsers("200-202", t.TempDir())
	for range 7 {
		if user, err := u.Assign("a", nil); err != nil || user.UID == u.Last().UID {
			t.Fatalf("got %+v: %v", user, err)
		}
		u.Release("a")
	}
}

func TestRefusedAccountNamesTheCause(t *testing.T) {
	tests := []struct {
		name    string
		account user.User
		want    string
	}{
		{"root", user.User{Uid: "0", Gid: "0"}, "it is root"},
		{"an invalid user id", user.User{Uid: "-2", Gid: "100"}, `its user id "-2"`},
		{"an invalid group id", user.User{Uid: "100", Gid: "staff"}, `its group id "staff"`},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := usersOfAccount("vms", &test.account)
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want an error with %q", err, test.want)
			}
		})
	}
}
