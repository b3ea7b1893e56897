package torture_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
)

// addProblem gives the judge of the recovery a violation.
func (r *tortureRun) addProblem(format string, args ...any) {
	problem := fmt.Sprintf(format, args...)
	r.say("PROBLEM: %s", problem)
	r.note(func(record *torture.Record) { record.Recovery.Problems = append(record.Recovery.Problems, problem) })
}

func (r *tortureRun) hasProblems() (has bool) {
	r.note(func(record *torture.Record) { has = len(record.Recovery.Problems) > 0 })
	return has
}

// await repeats a function until it succeeds, and reports whether it has. A failure for longer than --heal-timeout is a problem.
// That is the only time that a run checks, so a busy machine causes no alarm.
func (r *tortureRun) await(what string, try func() error) bool {
	err := r.retry(what, *tortureTimeout, try)
	if err != nil && r.ctx.Err() == nil {
		r.addProblem("%s: not within %v: %v", what, *tortureTimeout, err)
	}
	return err == nil
}

// retry repeats a function until it succeeds or the time is up, and returns its last error.
func (r *tortureRun) retry(what string, limit time.Duration, try func() error) error {
	const progressInterval = 30 * time.Second

	start := time.Now()
	lastProgress := start
	for {
		err := try()
		if err == nil || time.Since(start) > limit || !r.sleep(time.Second) {
			return err
		}
		if time.Since(lastProgress) > progressInterval {
			r.say("waiting for %s: %.400s", what, strings.ReplaceAll(err.Error(), "\n", "; "))
			lastProgress = time.Now()
		}
	}
}

// awaitHealth only watches, so the cluster must heal without a person.
func (r *tortureRun) awaitHealth(when string) bool {
	since := r.now()
	isHealthy := r.await("health "+when, func() error { return r.checkHealth(since) })
	if isHealthy {
		r.say("healthy %s, after %.0f s", when, (r.now() - since).Seconds())
	}
	return isHealthy
}

// checkHealth requires ready nodes, one instance of each VM with all its copies, and an answer of each service.
// The request for that answer must have begun after a time.
func (r *tortureRun) checkHealth(since time.Duration) error {
	ctx, cancel := context.WithTimeout(r.ctx, briefly)
	defer cancel()

	list, err := r.api.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
	if err != nil {
		return err
	}
	var problems []string
	if len(list.Nodes) != len(r.machines) {
		problems = append(problems, fmt.Sprintf("the cluster has %d nodes", len(list.Nodes)))
	}
	for _, node := range list.Nodes {
		problems = append(problems, torture.NodeProblems(node)...)
	}

	for _, name := range r.vmNames() {
		vm, err := r.api.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
		if err != nil {
			return err
		}
		problems = append(problems, torture.VMProblems(vm)...)
		if err := r.witness.checkOneInstance(vm.Uid); err != nil {
			problems = append(problems, fmt.Sprintf("%s: %v", name, err))
		}
	}

	problems = append(problems, r.silentServices(since)...)
	if len(problems) > 0 {
		return errors.New(strings.Join(problems, "\n"))
	}
	return nil
}

func (r *tortureRun) silentServices(since time.Duration) (problems []string) {
	r.note(func(record *torture.Record) {
		for _, service := range record.Services {
			if !service.AnswersSince(since) {
				problems = append(problems, service.Name+" does not answer")
			}
		}
	})
	return problems
}

// removeSubjects deletes all that the run has created, and lists what the machines still have.
func (r *tortureRun) removeSubjects() {
	const cleanUpTime = 2 * time.Minute

	r.say("deleting the subjects")
	for _, s := range r.subjects {
		s.remove()
	}
	r.insist("address", "delete", "-y", r.rig.FloatingAddress)

	// The hosts clean up in the background. The judge reports what remains.
	recovery := &r.record.Recovery
	_ = r.retry("the clean-up", cleanUpTime, func() error {
		if trash := strings.Fields(r.blixard(briefly, "disk", "list", "--trash", "-o", "name").out); len(trash) > 0 {
			r.blixard(briefly, append([]string{"disk", "purge", "-y"}, trash...)...)
		}
		recovery.After = r.inventory()
		if leftovers := recovery.Leftovers(); len(leftovers) > 0 {
			return fmt.Errorf("%q", leftovers)
		}
		return nil
	})
}

// checkTablesStored returns an error until each host has stored the table of its router. A host does that a moment after it
// is ready, and the file would count as left over if the first inventory lacked it.
func (r *tortureRun) checkTablesStored() error {
	for _, m := range r.machines {
		if len(orPanic(filepath.Glob(filepath.Join(m.RunDir, "*", "router", "table")))) == 0 {
			return fmt.Errorf("%s has none", m.Name)
		}
	}
	return nil
}

// inventory lists the processes, files, cgroups, links, routes and rules of all machines.
func (r *tortureRun) inventory() (entries []string) {
	for _, m := range r.machines {
		for _, entry := range m.inventory() {
			if !mayRemain.MatchString(entry) {
				entries = append(entries, m.Name+": "+entry)
			}
		}
	}
	slices.Sort(entries)
	return entries
}

// mayRemain matches the entries that belong to no VM, and that the machines may have gained since their start.
var mayRemain = regexp.MustCompile(strings.Join([]string{
	`^data artifacts/`,              // images stay until they expire, or until 'image prune'
	`^data (images|host/saved)$`,    // only the empty directories
	`^data backup(/tmp|/cache.*)?$`, // restic's cache, but no staged piece
	`^run HOST/leases/`,             // a page for each epoch of the present boot
	`^run HOST/router/attachments.json$`,
	`^data (invitation|superseded|tls/endorsements|secrets\.key\.[0-9a-f.]+)$`, // a join and a restore store these on purpose
	`^run HOST(/boot|/host.lock)?$`,                                            // the lock of an earlier identity stays until the next boot
}, "|"))

// hostDir is the name of a host's directory in the run directory. A node that joins again gets another one.
var hostDir = regexp.MustCompile(`^[0-9a-f]{12}\b`)

// networkState prints a line for each link, address, route and rule. Each new router chooses other ports for its DNS server.
const networkState = `
	ip -o link | cut -d: -f2 | sed 's/@.*//; s/^/link/'
	ip -o addr show scope global | awk '{print "address", $2, $4}'
	ip -o route show table all | grep -v 'fe80::\|ff00::' | sed 's/^/route /'
	ip -o rule | sed 's/^/rule /'
	ip -6 -o rule | sed 's/^/rule for IPv6 /'
	nft --stateless list ruleset | sed -E 's/^\s*/nft /; s/([sd]port) [0-9]{5} accept/\1 DNS accept/'`

func (m *tortureMachine) inventory() (entries []string) {
	for _, p := range m.processes() {
		entries = append(entries, "process "+p.program())
	}
	for _, path := range listTree(m.DataDir) {
		if m.isKeptForADay(path) {
			continue
		}

		// The name of a root is only a number, and the machine's disk is gone after the run.
		entry := "data " + path
		if filepath.Base(path) == "root.json" {
			record, _ := os.ReadFile(filepath.Join(m.DataDir, path)) // it may have been removed since
			entry += " " + string(record)
		}
		entries = append(entries, entry)
	}
	for _, path := range listTree(m.RunDir) {
		entries = append(entries, "run "+hostDir.ReplaceAllString(path, "HOST"))
	}

	ownTree := "/" + cgroup.Name(m.Identity()) + "/"
	_ = filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error { // cgroups come and go
		if _, name, isOwn := strings.Cut(path, ownTree); err == nil && isOwn && entry.IsDir() {
			entries = append(entries, "cgroup "+name)
		}
		return nil
	})
	return append(entries, strings.Split(m.network().Run("%s", networkState), "\n")...)
}

var nixRootFile = regexp.MustCompile(`^(nix/roots/[0-9]+)(/(root|root\.json|closure))?$`)

// isKeptForADay reports whether a path of the data directory belongs to the GC root of a derivation, or of a system
// that the restore of a backup has written. No VM holds such a root, and it expires by itself (docs/spec/nix.md).
func (m *tortureMachine) isKeptForADay(path string) bool {
	match := nixRootFile.FindStringSubmatch(path)
	if match == nil {
		return false
	}

	var root struct {
		UIDs      []string
		KeptUntil time.Time
	}
	encoded, err := os.ReadFile(filepath.Join(m.DataDir, match[1], "root.json"))
	if err != nil || json.Unmarshal(encoded, &root) != nil {
		return false
	}
	left := time.Until(root.KeptUntil)
	expiresInTime := left > 0 && left <= 24*time.Hour
	return len(root.UIDs) == 0 && expiresInTime
}

// listTree returns the relative paths of all that is below a directory.
func listTree(dir string) (paths []string) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error { // files come and go
		if name, isBelow := strings.CutPrefix(path, dir+"/"); err == nil && isBelow {
			paths = append(paths, name)
		}
		return nil
	})
	return paths
}
