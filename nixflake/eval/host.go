package eval

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// readHosts answers the host queries of the request. Each host is evaluated once, however many VMs it has.
func (e *evaluation) readHosts(ctx context.Context) (*blixardv1.HostReport, error) {
	queries := e.request.HostQueries
	candidates, err := e.findHosts(ctx, queries)
	if err != nil {
		return nil, err
	}

	queriesByHost := map[string][]*blixardv1.HostQuery{}
	for _, q := range queries {
		for _, host := range hostsFor(q, candidates) {
			queriesByHost[host] = append(queriesByHost[host], q)
		}
	}
	found, _ := each(ctx, slices.Sorted(maps.Keys(queriesByHost)), func(ctx context.Context, host string) ([]*blixardv1.MicrovmHost, error) {
		return e.readHost(ctx, host, candidates[host].broken.GetError(), queriesByHost[host]), nil
	})
	return &blixardv1.HostReport{Hosts: slices.Concat(found...)}, context.Cause(ctx)
}

// namedHost returns the host that a query or the attribute of its VM names, or "".
func namedHost(q *blixardv1.HostQuery) string { return cmp.Or(q.Host, hostOf(q.Attribute)) }

// instancesOf returns the names that the VM of a query may have had as an instance of microvm@.
func instancesOf(q *blixardv1.HostQuery) []string {
	path := pathOf(cmp.Or(q.Attribute, q.Vm))
	return slices.Compact([]string{path[len(path)-1], q.Vm})
}

// needsSearch reports whether a query is worth the evaluation of the flake's other configurations. --only promises to
// avoid that, so it then takes a sign that the VM has a host: a take-over, or a tap.
func (e *evaluation) needsSearch(q *blixardv1.HostQuery) bool {
	if namedHost(q) != "" {
		return false
	}
	return len(e.request.GetSelection().GetOnly()) == 0 || q.Node != "" || len(q.Taps) > 0
}

// findHosts returns the configurations that are hosts of microvm.nix, or may be, if a query needs them.
func (e *evaluation) findHosts(ctx context.Context, queries []*blixardv1.HostQuery) (map[string]topLevel, error) {
	if !slices.ContainsFunc(queries, e.needsSearch) {
		return nil, nil
	}
	flake, err := e.readIndex(ctx)
	if err != nil {
		return nil, err
	}

	// Even the question whether a configuration is a VM takes seconds, so those that are known to be one are left out.
	guests := slices.Concat(flake.Declared, slices.Collect(maps.Values(e.request.GetSelection().GetDeployed())))
	for _, q := range queries {
		guests = append(guests, cmp.Or(q.Attribute, q.Vm))
	}
	names := slices.DeleteFunc(flake.Configurations, func(name string) bool { return slices.Contains(guests, name) })
	entries, _ := each(ctx, names, func(ctx context.Context, name string) (topLevel, error) {
		entry, _ := e.classifyLeniently(ctx, name) // it fails for a broken guest
		return entry, nil
	})

	hosts := map[string]topLevel{}
	for i, entry := range entries {
		if entry.IsHost || entry.broken.GetMayHaveVms() {
			hosts[names[i]] = entry
		}
	}
	return hosts, nil
}

// hostsFor returns the hosts to read for a query. A VM that `microvm -c` has installed may be listed by none.
func hostsFor(q *blixardv1.HostQuery, candidates map[string]topLevel) []string {
	if host := namedHost(q); host != "" {
		return []string{host}
	}
	if _, isHost := candidates[q.Node]; isHost {
		return []string{q.Node}
	}

	all := slices.Sorted(maps.Keys(candidates))
	listing := slices.DeleteFunc(slices.Clone(all), func(host string) bool { return !slices.ContainsFunc(instancesOf(q), candidates[host].lists) })
	if len(listing) > 0 {
		return listing
	}
	return all
}

// readHost returns an answer for each of some queries. knownError is not empty for a host that has already failed.
func (e *evaluation) readHost(ctx context.Context, name, knownError string, queries []*blixardv1.HostQuery) (answers []*blixardv1.MicrovmHost) {
	// These are two processes, so that the failure of one leaves the result of the other.
	var units []unitDefinition
	var links hostLinks
	var unitsErr, linksErr error
	argument := map[string]any{"name": name}
	if knownError == "" {
		var wg sync.WaitGroup
		wg.Go(func() { units, unitsErr = e.readUnits(ctx, name) })
		if slices.ContainsFunc(queries, func(q *blixardv1.HostQuery) bool { return len(q.Taps) > 0 }) {
			links, linksErr = ask[hostLinks](ctx, e.session, "the networks of "+name, question{Function: "hostNetworks", Argument: argument})
		}
		wg.Wait()
	}

	// This evaluates all guests of the host, so it is asked only for a port whose name does not show its kind.
	listTaps := sync.OnceValue(func() []string {
		taps, _ := ask[[]string](ctx, e.session, "the taps of "+name, question{Function: "hostTaps", Argument: argument}) // the port then counts as an uplink
		return taps
	})

	problem := knownError
	if err := cmp.Or(unitsErr, linksErr); err != nil {
		problem = err.Error()
	} else if i := slices.IndexFunc(units, func(u unitDefinition) bool { return u.IsBroken }); i >= 0 {
		problem = "the definition of " + units[i].Name + " has an error"
	}
	problem, _, _ = strings.Cut(problem, "\n")

	for _, q := range queries {
		answer := &blixardv1.MicrovmHost{Vm: q.Vm, Name: name, Error: fmt.Sprintf("%.400s", strings.ToValidUTF8(problem, "?"))}
		answer.Settings, answer.Units = unitsAround(units, instancesOf(q))
		if knownError == "" && linksErr == nil {
			around := slices.Concat(answer.Settings, answer.Units)
			ofVM := slices.DeleteFunc(slices.Clone(units), func(u unitDefinition) bool {
				return !slices.ContainsFunc(around, func(other *blixardv1.HostUnit) bool { return other.Name == u.Name })
			})
			for _, tap := range q.Taps {
				answer.Networks = append(answer.Networks, links.networkOfTap(tap, ofVM, listTaps))
			}
		}
		answers = append(answers, answer)
	}
	return answers
}
