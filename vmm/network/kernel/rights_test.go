package kernel_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestRouterKeepsOnlyTheRightsOfANetwork(t *testing.T) {
	w := newWorld(t, 2)
	web := w.hosts[0].addGuest("web", "default")
	db := w.hosts[1].addGuest("db", "default")
	w.push()
	w.reaches(web.Namespace, at(db.Address, 7), "db")

	testtier.WantUnprivileged(t, w.hosts[0].routerPID(), unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_NET_BIND_SERVICE)
}
