package cmdclient

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// NoIngressNote is for the output of commands, if the cluster has no ingress.
const NoIngressNote = "No domain is served until you run 'blixard ingress enable --email ADDRESS'."

// NoteMissingIngress prints NoIngressNote if that is known to be true.
func (cli *Client) NoteMissingIngress() {
	list, err := cli.ListProject(bootspec.IngressProject, true)
	if err == nil && len(list.Vms) == 0 {
		fmt.Fprintln(cli.Err, NoIngressNote)
	}
}

// domainTimeout is the time for an order, and for the first answer of a program.
const domainTimeout = 2 * time.Minute

// AwaitDomains prints a line for each domain as soon as it is ready. It returns an error for those that have a problem.
func (cli *Client) AwaitDomains(out io.Writer, names []string) error {
	cli.RenewTimeout(2 * domainTimeout)
	wait := &domainWait{out: out, progress: cli.Err, giveUpAt: time.Now().Add(domainTimeout), shown: map[string]bool{}}
	pending := slices.Compact(slices.Sorted(slices.Values(names)))

	for isFirst := true; len(pending) > 0; isFirst = false {
		ingress, err := cli.API.Ingress.GetIngress(cli.Context(), &blixardv1.GetIngressRequest{Domains: pending})
		if err != nil {
			return err
		}
		if ingress.Vm == "" {
			fmt.Fprintln(cli.Err, NoIngressNote)
			return nil
		}
		if isFirst {
			wait.isBlocked = cli.WarnAboutIngressPorts(ingress)
		}

		pending = slices.DeleteFunc(pending, func(name string) bool { return wait.report(name, statusOfDomain(ingress, name)) })
		if len(pending) > 0 {
			time.Sleep(time.Second)
		}
	}
	return domainFailure(wait.problems)
}

// domainWait is the state of AwaitDomains.
type domainWait struct {
	out, progress io.Writer
	giveUpAt      time.Time
	isBlocked     bool            // by a firewall, which the probes of a host don't pass
	shown         map[string]bool // messages of progress
	problems      []*blixardv1.DomainStatus
}

// report prints or keeps the status of a domain, and reports whether the wait for it is over.
func (w *domainWait) report(name string, status *blixardv1.DomainStatus) (isOver bool) {
	reason := vocab.DomainReason(status.Reason)
	mayPass := reason == vocab.DomainOrdering || reason == vocab.DomainNoAnswer
	message := output.OneLine(status.Message)
	domain, _ := bootspec.ParseDomain(name)

	switch {
	case mayPass && time.Now().Before(w.giveUpAt):
		if !w.shown[message] {
			w.shown[message] = true
			fmt.Fprintln(w.progress, "Waiting up to two minutes:", message)
		}
		return false
	case reason == vocab.DomainExpiring:
		fmt.Fprintf(w.out, "%s answers, but %s\n", domain.URL(), message)
	case reason != "":
		w.problems = append(w.problems, status)
	case w.isBlocked:
		fmt.Fprintf(w.out, "%s answers, but a firewall blocks visitors\n", domain.URL())
	default:
		fmt.Fprintf(w.out, "%s is ready\n", domain.URL())
	}
	return true
}

// statusOfDomain also has a status for a domain that was not probed.
func statusOfDomain(ingress *blixardv1.Ingress, name string) *blixardv1.DomainStatus {
	for _, domain := range ingress.Domains {
		if domain.Name == name && domain.Status != nil {
			return domain.Status
		}
	}
	return &blixardv1.DomainStatus{
		Reason:  string(vocab.DomainNoAnswer),
		Message: strings.TrimSuffix(name+" could not be visited: "+ingress.Message, ": "),
		Advice:  "see 'blixard vm explain " + ingress.Vm + "'",
	}
}

func domainFailure(problems []*blixardv1.DomainStatus) error {
	if len(problems) == 0 {
		return nil
	}

	var messages, steps []string
	for _, problem := range problems {
		messages = append(messages, output.OneLine(problem.Message))
		for step := range strings.SplitSeq(output.OneLine(problem.Advice), "; ") {
			if !slices.Contains(steps, step) {
				steps = append(steps, step)
			}
		}
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "the VMs are deployed, but not all their domains are ready",
		Why:  strings.Join(slices.Compact(messages), "; "),
		Next: strings.Join(steps, "; ") + "; then 'blixard ingress status' shows the result",
	}
}
