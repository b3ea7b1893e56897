// Package statuscmd is 'blixard status', which reports the health of the whole cluster on one screen and with an exit code.
//
// The problems are the alerts of the servers, so the command agrees with the webhook and the web console. It adds three
// that have no alert: hosts without a tunnel, an unfinished eviction, and domains without an ingress. A risk that the
// user has chosen, such as one machine or no backups, is shown but is not a problem. Otherwise a cluster at home would never pass.
package statuscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/projectcmd"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Cmd is 'blixard status'.
type Cmd struct{}

// Report is the output with -o json. Without a quorum, it has only the message and the nodes.
type Report struct {
	Healthy bool `json:"healthy"`
	Quorum  bool `json:"quorum"`
	// Message is ClusterStatus.message.
	Message  string `json:"message"`
	Nodes    []Item `json:"nodes"`
	Projects []Item `json:"projects"`
	// OtherVMs are those that no deploy has created.
	OtherVMs   []Item    `json:"other_vms"`
	Problems   []Problem `json:"problems"`
	HasWebhook bool      `json:"has_webhook"`
	// Backups and Survival are sentences for people. Only a server returns them.
	Backups  string `json:"backups"`
	Survival string `json:"survival"`

	isFromServer bool
}

// Item is a node, a project or a VM with one word for its state.
type Item struct {
	Name  string `json:"name"`
	State string `json:"state"`
}

// Problem has the fields of an alert.
type Problem struct {
	Type    string `json:"type"`
	Subject string `json:"subject"`
	Message string `json:"message"`
	Advice  string `json:"advice"`
	Pending bool   `json:"pending"`
}

// The states of projects and VMs, and the usual one of nodes.
const (
	running   = "running"
	starting  = "starting"
	stopped   = "stopped"
	unhealthy = "unhealthy"
	ready     = "ready"
)

func (*Cmd) Run(cli *cmdclient.Client) error {
	asked, err := getCluster(cli)
	if err != nil {
		return err
	}

	report := newReport(asked)
	if report.Quorum {
		if err := report.complete(cli); err != nil {
			return err
		}
	}
	if err := report.print(cli.Terminal); err != nil {
		return err
	}

	if err := cluster.RequireQuorum(asked); err != nil {
		return err
	}
	if !report.Healthy {
		return &failure.Failure{Code: failure.ExitPartial, What: "the cluster has " + output.Count(len(report.Problems), "problem")}
	}
	return nil
}

// getCluster returns the status of the called node, which answers also without a quorum. A node notices the end of its
// quorum only after some seconds, in which any other call would begin to wait for the whole time limit. So a short read
// must confirm a quorum.
func getCluster(cli *cmdclient.Client) (*blixardv1.Cluster, error) {
	for patience := 3 * time.Second; ; patience *= 2 {
		asked, err := cli.API.Cluster.GetCluster(cli.Context(), &blixardv1.GetClusterRequest{Rehearse: true})
		if err != nil || !asked.GetStatus().GetQuorum() {
			return asked, err
		}

		ctx, cancel := context.WithTimeout(cli.Context(), patience)
		_, err = cli.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: asked.Status.Node})
		cancel()
		if !failure.IsUnanswered(err) || cli.Context().Err() != nil {
			return asked, err
		}
	}
}

func newReport(asked *blixardv1.Cluster) *Report {
	status := asked.GetStatus()
	report := &Report{
		Quorum:       status.GetQuorum(),
		Message:      status.GetMessage(),
		Nodes:        []Item{},
		Projects:     []Item{},
		OtherVMs:     []Item{},
		Problems:     []Problem{},
		Backups:      status.GetBackups(),
		Survival:     status.GetRehearsal(),
		isFromServer: asked.GetRevision() != 0,
	}
	if report.isFromServer && !report.Quorum {
		report.addNodes(status.GetNodes())
	}
	return report
}

// complete adds all that requires a quorum.
func (r *Report) complete(cli *cmdclient.Client) error {
	const stale = false
	nodes, err := cli.ListNodes(stale)
	if err != nil {
		return err
	}
	vms, err := cli.ListVMs(nil, stale)
	if err != nil {
		return err
	}
	alerts, err := cli.API.Alert.ListAlerts(cli.Context(), &blixardv1.ListAlertsRequest{})
	if err != nil {
		return err
	}
	authority, err := cli.API.Access.GetAuthority(cli.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}

	r.addAlerts(alerts)
	r.addNodes(nodes.Nodes)
	r.addTunnels(nodes.Nodes)
	r.addEvictions(authority)
	r.addUnservedDomains(vms.Vms)
	r.addVMs(vms.Vms)
	r.Healthy = len(r.Problems) == 0
	return nil
}

// addNodes agrees with the problems of the report. A host can still be ready while the leader misses its server.
func (r *Report) addNodes(nodes []*blixardv1.Node) {
	isSilent := map[string]bool{}
	for _, problem := range r.Problems {
		if problem.Type == "HostLost" {
			isSilent[strings.TrimPrefix(problem.Subject, "node/")] = true
		}
	}

	for _, node := range nodes {
		state := output.KebabCase(node.GetStatus().GetPhase().String(), "NODE_PHASE_")
		if state == ready && isSilent[node.Name] {
			state = "unreachable"
		}
		if state == ready && node.GetSpec().GetCordoned() {
			state = "cordoned"
		}
		r.Nodes = append(r.Nodes, Item{Name: node.Name, State: state})
	}
}

// addAlerts also counts the alerts that are too new for the webhook, because the user asks about this moment.
func (r *Report) addAlerts(list *blixardv1.ListAlertsResponse) {
	r.HasWebhook = list.HasWebhook
	for _, a := range list.Alerts {
		r.Problems = append(r.Problems, Problem{Type: a.Type, Subject: a.Subject, Message: a.Message, Advice: a.Advice, Pending: a.Pending})
	}
}

func (r *Report) addTunnels(nodes []*blixardv1.Node) {
	for _, node := range nodes {
		peers := node.GetStatus().GetUnreachablePeers()
		if len(peers) == 0 || node.Status.Phase != blixardv1.NodePhase_NODE_PHASE_READY {
			continue
		}
		r.Problems = append(r.Problems, Problem{
			Type:    "TunnelDown",
			Subject: "node/" + node.Name,
			Message: "the VMs of " + node.Name + " can't reach those of " + abbreviate(peers),
			Advice:  "run 'blixard doctor' on these hosts, and open WireGuard's UDP port between them",
		})
	}
}

func (r *Report) addUnservedDomains(vms []*blixardv1.VM) {
	var domains []string
	for _, vm := range vms {
		if vm.Project == bootspec.IngressProject {
			return
		}
		domains = append(domains, vmspec.DomainNames(vm.GetEffectiveSpec())...)
	}
	if len(domains) == 0 {
		return
	}

	slices.Sort(domains)
	r.Problems = append(r.Problems, Problem{
		Type:    "IngressOff",
		Subject: "cluster",
		Message: "the cluster has no ingress that serves " + abbreviate(slices.Compact(domains)),
		Advice:  "run 'blixard ingress enable --email ADDRESS'",
	})
}

func (r *Report) addEvictions(authority *blixardv1.Authority) {
	for _, eviction := range authority.GetEvictions() {
		if eviction.Complete {
			continue
		}
		r.Problems = append(r.Problems, Problem{
			Type:    "EvictionUnfinished",
			Subject: "node/" + eviction.Name,
			Message: "the evicted server " + eviction.Name + " still has the keys of the cluster",
			Advice:  fmt.Sprintf("repeat 'blixard node remove --evict %s'", eviction.Name),
		})
	}
}

// addVMs adds the projects and the other VMs. The report must have its problems.
func (r *Report) addVMs(vms []*blixardv1.VM) {
	hasProblem := map[string]bool{}
	for _, problem := range r.Problems {
		if name, isVM := strings.CutPrefix(problem.Subject, "vm/"); isVM {
			vm, _, _ := strings.Cut(name, "/") // a container counts for its pod
			hasProblem[vm] = true
		}
	}

	projects, others := projectcmd.Group(vms)
	for _, project := range projects {
		r.Projects = append(r.Projects, Item{Name: project.Argument(), State: stateOf(hasProblem, project.VMs...)})
	}
	for _, vm := range others {
		r.OtherVMs = append(r.OtherVMs, Item{Name: vm.Name, State: stateOf(hasProblem, vm)})
	}
}

// stateOf returns one word for some VMs. Those that were stopped or have completed don't count while others run.
func stateOf(hasProblem map[string]bool, vms ...*blixardv1.VM) string {
	for _, vm := range vms {
		if hasProblem[vm.Name] {
			return unhealthy
		}
	}

	state := stopped
	for _, container := range blixardv1.ContainersOf(vms...) {
		shouldRun := container.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING
		if !shouldRun || docker.HasEnded(container) {
			continue
		}
		status := container.GetStatus()
		if status.GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING || status.GetStarting() {
			return starting
		}
		state = running
	}
	return state
}
