package rollout

import (
	"fmt"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDeployAfterDownWarnsOfDataThatItLeaves(t *testing.T) {
	unnamedAt := func(paths ...string) *Project {
		db := service("db", "d:1")
		db.Spec.GetImage().Volumes = paths
		return shop(db)
	}
	perReplica := shop(service("db", "d:1", "data"))
	perReplica.Volumes[0].PerReplica = true

	for _, test := range []struct {
		name          string
		before, after *Project
		want          string
	}{
		{"an unnamed volume gets another path", unnamedAt("/data"), unnamedAt("/other"), "shop_db-1_bd47413b"},
		{"an unnamed volume is added", unnamedAt("/data"), unnamedAt("/data", "/other"), "[]"},
		{"per_replica is removed", perReplica, shop(service("db", "d:1", "data")), "data-db-1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newFake(t, 1)
			c.Images = map[string]*blixardv1.Image{"d:1": {}}
			c.deploy(test.before)
			c.expect(shop(), Options{Down: true}, "-db")
			if got := fmt.Sprint(c.plan(test.after, Options{}).Warnings); !strings.Contains(got, test.want) {
				t.Errorf("the warnings are %s, want %s", got, test.want)
			}
		})
	}
}
