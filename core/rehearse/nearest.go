package rehearse

import (
	"cmp"

	"github.com/blixard/blixard/core/schedule"
)

// NearestHost returns the remaining host that has the fewest obstacles for a VM with the fate NoHost, or "".
// Among equal hosts, it is the one with the most free resources. The cost grows with the number of hosts.
func (l *Loss) NearestHost(vm string) (name string, obstacles []schedule.Obstacle) {
	free := func(list []schedule.Obstacle) uint64 { return list[0].Free }
	for n, list := range l.after.Obstacles(l.after.VM(vm)) {
		if !l.remains(n.Id) || len(list) == 0 {
			continue
		}

		isNearest := name == "" || cmp.Or(len(list)-len(obstacles), cmp.Compare(free(obstacles), free(list))) < 0
		if isNearest {
			name = n.Name
			obstacles = list
		}
	}
	return name, obstacles
}
