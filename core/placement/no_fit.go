package placement

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
)

// A status describes the oldest hosts only. Otherwise each new host would change the status of each waiting VM.
const (
	maxDescribedHosts = 16
	maxReasons        = 3
)

// Inspect returns the name of a host, and those of its obstacles that last forever.
type Inspect func(id uint64) (name string, obstacles []schedule.Obstacle)

// WhyNoHostCan returns why no host could satisfy n even if it were empty. The result is "" if a host
// may fit later, or has not reported its facts yet.
func (x *Index) WhyNoHostCan(n *schedule.Requirements, inspect Inspect) string {
	hosts := x.oldestHosts(n, maxDescribedHosts+1) // one more shows whether the description is abridged
	if len(hosts) == 0 || x.awaitsFacts(n, hosts) {
		return ""
	}

	candidates := func(yield func(uint64) bool) { x.search(n, demandOf(n), yield) }
	for id := range candidates {
		if _, obstacles := inspect(id); len(obstacles) == 0 {
			return ""
		}
	}

	reasons, names := groupByReason(hosts[:min(len(hosts), maxDescribedHosts)], inspect)
	var clauses []string
	for _, reason := range reasons[:min(len(reasons), maxReasons)] {
		clauses = append(clauses, record.DescribeHosts(names[reason])+" "+reason)
	}
	why := strings.Join(clauses, "; ")
	if len(reasons) > maxReasons || len(hosts) > maxDescribedHosts {
		return text.NoHostCanRunAbridged.With(why)
	}
	return text.NoHostCanRun.With(why)
}

// awaitsFacts reports whether a host that n does not exclude has not reported its facts. hosts is from oldestHosts.
func (x *Index) awaitsFacts(n *schedule.Requirements, hosts []*indexedHost) bool {
	if isBound(n) {
		return slices.ContainsFunc(hosts, func(h *indexedHost) bool { return slices.Contains(h.groups, withoutFacts) })
	}
	_, found := x.trees.Get(withoutFacts)
	return found
}

// oldestHosts returns the first hosts that n does not exclude, by ascending id.
func (x *Index) oldestHosts(n *schedule.Requirements, limit int) (hosts []*indexedHost) {
	if isBound(n) {
		return x.hostsWithData(n)
	}
	x.hosts.Scan(func(_ uint64, h *indexedHost) bool {
		hosts = append(hosts, h)
		return len(hosts) < limit
	})
	return hosts
}

// groupByReason returns the distinct reasons in the order of the hosts, and the names of the hosts with each.
func groupByReason(hosts []*indexedHost, inspect Inspect) (reasons []string, names map[string][]string) {
	names = map[string][]string{}
	var reason string
	var previous []schedule.Obstacle
	for _, host := range hosts {
		// Hosts often have the same obstacles, whose text is then built only once.
		name, obstacles := inspect(host.id)
		if !slices.Equal(obstacles, previous) {
			reason = describeObstacles(obstacles)
			previous = obstacles
		}

		if names[reason] == nil {
			reasons = append(reasons, reason)
		}
		names[reason] = append(names[reason], name)
	}
	return reasons, names
}

func describeObstacles(obstacles []schedule.Obstacle) string {
	var texts []string
	for _, obstacle := range obstacles {
		texts = append(texts, obstacle.Text())
	}
	return strings.Join(texts, ", ")
}
