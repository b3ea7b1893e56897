package isolate

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
)

func TestSweepDeletesOnlyOldUnusedGrants(t *testing.T) {
	g := Grants(t.TempDir())
	used := &blixardv1.Share{User: "7", Source: "/a"}
	unused := &blixardv1.Share{User: "7", Source: "/b"}
	if err := errors.Join(g.Add(used, shim.User{UID: 7}), g.Add(unused, shim.User{UID: 7})); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		age     time.Duration
		failure error
		stays   bool
	}{{-time.Hour, nil, true}, {time.Hour, errors.New("no leader"), true}, {time.Hour, nil, false}} {
		err := g.Sweep(time.Now().Add(c.age), func() ([]*blixardv1.Share, error) { return []*blixardv1.Share{used}, c.failure })
		_, lost := g.Owner(used)
		if _, gone := g.Owner(unused); !errors.Is(err, c.failure) || lost != nil || (gone == nil) != c.stays {
			t.Errorf("%+v: %v; the used grant: %v; the unused one: %v", c, err, lost, gone)
		}
	}
}

func TestOwnerHasOnlyTheGroupsOfTheCaller(t *testing.T) {
	g := Grants(t.TempDir())
	share := &blixardv1.Share{User: "0", Source: "/a"} // the account has the group 0
	if err := g.Add(share, shim.User{GID: 5555, Groups: []uint32{6666}}); err != nil {
		t.Fatal(err)
	}
	if u, err := g.Owner(share); err != nil || u.GID != 5555 || !slices.Equal(u.Groups, []uint32{6666}) {
		t.Errorf("a caller without the groups of its account: %v, %v", u, err)
	}
	ownerAfterLoss := func(group string) (*shim.User, error) {
		text := `{"User": {"gid": 5555, "groups": [0, 6666, 7777]}, "AccountGroups": [0, ` + group + `]}`
		if err := os.WriteFile(g.path(share), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return g.Owner(share)
	}
	if u, err := ownerAfterLoss("6666"); err != nil || !slices.Equal(u.Groups, []uint32{0, 7777}) {
		t.Errorf("the account has left a group: %v, %v", u, err)
	}
	if u, err := ownerAfterLoss("5555"); err == nil {
		t.Errorf("the account has left the caller's own group: %v", u)
	}
}
