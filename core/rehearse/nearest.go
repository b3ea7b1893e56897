package rehearse

import (
	"github.com/blixard/blixard/core/schedule"
)

// NearestHost returns the remaining host that has the fewest obstacles for a VM with the fate NoHost, or "".
// Among equal hosts, it is the one with the most free resources. The cost grows with the number of hosts.
func (l *Loss) NearestHost(vm string) (name string, obstacles []schedule.Obstacle) {
	for node, list := range l.released.Obstacles(l.released.VM(vm)) {
		if !l.remains(node.Id) || len(list) == 0 {
			continue
		}
		if name == "" || isNearer(list, obstacles) {
			name = node.Name
			obstacles = list
		}
	}
	return name, obstacles
}

// isNearer reports whether a host with the obstacles a is closer to fitting than one with b. Neither list is empty.
func isNearer(a, b []schedule.Obstacle) bool {
	if len(a) != len(b) {
		return len(a) < len(b)
	}
	return a[0].Free > b[0].Free
}
