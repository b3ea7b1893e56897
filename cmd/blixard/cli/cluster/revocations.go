package cluster

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// confirmationWait is how long nodes that respond may take for a new CA. They usually need two seconds.
	confirmationWait  = 30 * time.Second
	confirmationPause = 500 * time.Millisecond

	unconfirmedAdvice = "start or reconnect these nodes, or switch them off and remove them; then run 'blixard cluster verify-access'"
)

type verifyAccessCmd struct{}

func (c *verifyAccessCmd) Run(cli *cmdclient.Client) error {
	answer, err := awaitConfirmations(cli, &blixardv1.VerifyRevocationsRequest{Filters: true})
	if err != nil {
		return err
	}
	if len(answer.Unconfirmed) == 0 {
		return cli.PrintText(answer, "verified", "All nodes have the present CA, and enforce all revocations.\n")
	}

	if err := cli.PrintText(answer, "unconfirmed", ""); err != nil {
		return err
	}
	return unconfirmedFailure("some nodes may still accept what was revoked", answer)
}

// awaitConfirmations asks all nodes until only unreachable ones have not confirmed, or the time is up. It returns the last answer.
func awaitConfirmations(cli *cmdclient.Client, request *blixardv1.VerifyRevocationsRequest) (*blixardv1.VerifyRevocationsResponse, error) {
	progress := cli.NewProgress()
	defer progress.Clear()

	// The rest of the time limit is for the last round, whose answer names the nodes.
	giveUp := time.Now().Add(min(confirmationWait, time.Until(cli.Deadline())/2))
	mayConfirmSoon := func(node *blixardv1.UnconfirmedNode) bool { return !node.Unreachable }
	for {
		answer, err := cli.API.Access.VerifyRevocations(cli.Context(), request)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(answer.Unconfirmed, mayConfirmSoon) || time.Now().After(giveUp) {
			return answer, nil
		}

		progress.Set("nodes that have not confirmed yet: %d", len(answer.Unconfirmed))
		time.Sleep(confirmationPause)
	}
}

// awaitNewCA returns an error unless each node has stored the CA that the command has just created.
func awaitNewCA(cli *cmdclient.Client) error {
	if !cli.Flags.Wait {
		fmt.Fprintln(cli.Err, "Nodes may still trust the old CA. 'blixard cluster verify-access' waits for them.")
		return nil
	}

	const what = "the CA is replaced, but some nodes may still trust the old one"
	answer, err := awaitConfirmations(cli, &blixardv1.VerifyRevocationsRequest{})
	if err != nil {
		cause := failure.AsFailure(err)
		return &failure.Failure{Code: cause.Code, What: what, Why: cause.Error(), Next: "blixard cluster verify-access"}
	}
	if len(answer.Unconfirmed) > 0 {
		return unconfirmedFailure(what, answer)
	}
	return nil
}

// awaitRevocation waits until each server enforces the command's change of rights, and warns of those that don't confirm
// it. That is not a failure, because such a server can't change the cluster for the revoked caller.
func awaitRevocation(cli *cmdclient.Client) {
	if cli.Flags.Wait {
		// One round is enough, because each server catches up before it answers.
		answer, err := cli.API.Access.VerifyRevocations(cli.Context(), &blixardv1.VerifyRevocationsRequest{OnlyServers: true})
		warnOfUnconfirmed(cli, "servers may still allow reads and exec by the old rights", answer, err)
	}
}

// awaitFilters is awaitRevocation for a change that the routers of all hosts must apply.
func awaitFilters(cli *cmdclient.Client) {
	if cli.Flags.Wait {
		answer, err := awaitConfirmations(cli, &blixardv1.VerifyRevocationsRequest{Filters: true})
		warnOfUnconfirmed(cli, "nodes may still follow the old rules", answer, err)
	}
}

func warnOfUnconfirmed(cli *cmdclient.Client, risk string, answer *blixardv1.VerifyRevocationsResponse, err error) {
	const format = "Warning: some %s.\n  why:     %s\n  next:    %s\n"
	switch {
	case err != nil: // for example, callers have revoked their own access
		why := "this command can't ask them: " + output.OneLine(failure.AsFailure(err).What)
		fmt.Fprintf(cli.Err, format, risk, why, "let an admin run 'blixard cluster verify-access'")
	case len(answer.Unconfirmed) > 0:
		fmt.Fprintf(cli.Err, format, risk, describeUnconfirmed(answer), unconfirmedAdvice)
	}
}

func unconfirmedFailure(what string, answer *blixardv1.VerifyRevocationsResponse) error {
	return &failure.Failure{Code: failure.ExitPartial, What: what, Why: describeUnconfirmed(answer), Next: unconfirmedAdvice}
}

func describeUnconfirmed(answer *blixardv1.VerifyRevocationsResponse) string {
	var nodes []string
	for _, node := range answer.Unconfirmed {
		nodes = append(nodes, output.OneLine(node.Name+": "+node.Message))
	}
	return strings.Join(nodes, "; ")
}
