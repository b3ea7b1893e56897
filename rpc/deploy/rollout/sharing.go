package rollout

import (
	"cmp"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Sockets, locks and SQLite need one kernel, so services that share data must run in one VM. This file divides the
// services of a project into such sets. It also counts the services that a deploy skips, so that 'compose up web'
// creates the pod that the others join later.

// A sharer is a service, with all that can tie it to another one.
type sharer struct {
	*Service
	// uses has the mounts of the source and, for a service that the deploy skips, those that it has now.
	uses    []storageUse
	isImage bool
	set     *serviceSet
}

// storageUse is the mount of a volume or of a local path.
type storageUse struct {
	volume, path string // one is set
	writes       bool
}

// serviceSet is the services of one pod, or a single service that has VMs of its own.
type serviceSet struct {
	services []*sharer
	// reasons are clauses for the plan. A set without any is not a pod.
	reasons []string
}

func (s *serviceSet) has(name string) bool { return findSharer(s.services, name) != nil }

func findSharer(list []*sharer, name string) *sharer {
	return find(list, func(s *sharer) bool { return s.Name == name })
}

// partition returns the sets of a project's services. The sets and their services are sorted by name.
func (p *Plan) partition() ([]*serviceSet, error) {
	all := p.sharers()
	joinByStorage(filter(all, func(s *sharer) bool { return s.isImage }))
	joinByLinks(all)
	p.joinPinnedPods(all)
	joinByOrder(all)

	var sets []*serviceSet
	for _, s := range all {
		if len(s.set.reasons) > 0 && !s.isImage {
			return nil, refuse("remove one of its dependencies", "%s is not a container image, and can't join a pod in which %s",
				s.title(), strings.Join(s.set.reasons, ", and "))
		}
		if !slices.Contains(sets, s.set) {
			sets = append(sets, s.set)
		}
	}
	return sets, nil
}

// sharers returns the services of the source, and those that keep a VM or a container although it lacks them.
func (p *Plan) sharers() (all []*sharer) {
	for _, service := range slices.Concat(p.Project.Services, p.Project.Unselected) {
		s := &sharer{Service: service, isImage: service.Spec.GetImage() != nil}
		for _, directory := range service.Directories {
			s.uses = append(s.uses, storageUse{path: directory, writes: true})
		}
		s.uses = append(s.uses, p.storageOf(service.Spec)...)
		all = append(all, s)
	}

	for _, g := range p.Services() {
		if !g.Skipped && !p.pinsPod(g) {
			continue
		}
		for _, c := range g.VMs {
			s := findSharer(all, g.Name)
			if s == nil {
				s = &sharer{Service: g.Service, isImage: c.Spec.GetImage() != nil}
				all = append(all, s)
			}
			s.uses = append(s.uses, p.storageOf(c.Spec)...)
		}
	}

	for _, s := range all {
		s.set = &serviceSet{services: []*sharer{s}}
	}
	slices.SortFunc(all, compareSharers)
	return all
}

func compareSharers(a, b *sharer) int { return cmp.Compare(a.Name, b.Name) }

// storageOf returns the mounts that can tie a service to others. A share without a user is a path that hosts offer,
// such as that of a file server, so its users stay apart.
func (p *Plan) storageOf(spec *blixardv1.VMSpec) (uses []storageUse) {
	for _, mount := range spec.Volumes {
		if !declared(p.Project.Volumes, mount.Volume).PerReplica {
			uses = append(uses, storageUse{volume: mount.Volume, writes: !mount.ReadOnly})
		}
	}
	for _, share := range spec.Shares {
		if share.User != "" {
			uses = append(uses, storageUse{path: share.Source, writes: !share.ReadOnly})
		}
	}
	return uses
}

func (u storageUse) overlaps(other storageUse) bool {
	if u.volume != "" || other.volume != "" {
		return u.volume == other.volume
	}
	return bootspec.Overlap(u.path, other.path)
}

func (u storageUse) String() string { return cmp.Or(u.path, "the volume "+u.volume) }

// join puts some services into one pod. The reason is kept only if that changes anything.
func join(services []*sharer, format string, args ...any) {
	set := services[0].set
	isFirstReason := len(set.reasons) == 0
	for _, service := range services {
		other := service.set
		if other == set {
			continue
		}
		isFirstReason = true
		set.services = append(set.services, other.services...)
		set.reasons = append(set.reasons, other.reasons...)
		for _, service := range other.services {
			service.set = set
		}
	}

	slices.SortFunc(set.services, compareSharers)
	if isFirstReason {
		addOnce(&set.reasons, format, args...)
	}
}

func joinByStorage(all []*sharer) {
	for _, writer := range all {
		for _, written := range filter(writer.uses, func(u storageUse) bool { return u.writes }) {
			users := filter(all, func(s *sharer) bool { return slices.ContainsFunc(s.uses, written.overlaps) })
			if len(users) > 1 {
				join(users, "%s share %s", listSharers(users), written)
			} else if writer.replicaCount() > 1 {
				join(users, "the replicas of %s share %s", writer.Name, written)
			}
		}
	}

	// Any other VM has a disk for each mount.
	for _, s := range all {
		seen := map[string]bool{}
		for _, mount := range s.Spec.GetVolumes() {
			if seen[mount.Volume] {
				join([]*sharer{s}, "%s mounts the volume %s several times", s.Name, mount.Volume)
			}
			seen[mount.Volume] = true
		}
	}
}

func joinByLinks(all []*sharer) {
	for _, s := range all {
		link := func(key, name string) {
			if other := findSharer(all, name); other != nil && other != s {
				join([]*sharer{other, s}, "%s has %s in %s", s.Name, name, key)
			}
		}

		link("network_mode", s.Links.Network)
		link("pid", s.Links.PID)
		link("ipc", s.Links.IPC)
		for _, name := range s.Links.volumeOwners() {
			link("volumes_from", name)
		}
		link("x-blixard.pod", s.Links.Pod)
	}
}

// pinsPod reports whether a service has containers that the deploy must leave as they are.
func (p *Plan) pinsPod(g *Group) bool {
	stays := g.Spec == nil && !p.drops(g)
	return g.Pod != nil && stays && !g.IsOneOff()
}

// joinPinnedPods keeps the pods together that have such containers, because a split replaces the VM.
func (p *Plan) joinPinnedPods(all []*sharer) {
	for _, pod := range p.Groups {
		pinned := find(pod.PodServices, p.pinsPod)
		if pinned == nil {
			continue
		}
		services := filter(all, func(s *sharer) bool { return findGroup(pod.PodServices, s.Name) != nil })
		join(services, "this deploy keeps the container of %s", pinned.Name)
	}
}

// joinByOrder adds the services that start after one service of a pod and before another. A pod waits as a whole for
// the services outside, so it would wait for itself.
func joinByOrder(all []*sharer) {
	for _, service := range all {
		if len(service.set.reasons) == 0 {
			continue
		}
		between := filter(prerequisites(all, service.set), func(s *sharer) bool {
			return s.set != service.set && slices.Contains(prerequisites(all, s.set), service)
		})
		join(append([]*sharer{service}, between...), "%s must start between the others", listSharers(between))
	}
}

// prerequisites returns the services of a set, and of all sets that it depends on directly or through others.
func prerequisites(all []*sharer, set *serviceSet) []*sharer {
	found := slices.Clone(set.services)
	for i := 0; i < len(found); i++ {
		for _, dependency := range found[i].DependsOn {
			if other := findSharer(all, dependency.Service); other != nil && !slices.Contains(found, other) {
				found = append(found, other.set.services...)
			}
		}
	}
	return found
}

func listSharers(list []*sharer) string {
	var names []string
	for _, s := range list {
		names = append(names, s.Name)
	}
	return listNames(names)
}

// listNames returns a list such as "a, b and c".
func listNames(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}
