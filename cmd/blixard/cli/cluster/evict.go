package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// evict removes a node that is not trusted. A server has the CA's key, and can pose as any other server. So the
// command talks only to the node of this machine, or to a server whose key the context has recorded.
func (c *removeCmd) evict(cli *cmdclient.Client) error {
	ca, err := ReadCA(c.CA)
	if err != nil {
		return err
	}
	caller, err := c.connectSafely(cli)
	if err != nil {
		return err
	}
	target, err := c.findTarget(cli)
	if err != nil {
		return err
	}

	c.hasKeys = target.hasKeys // printConsequences needs it when confirmRemoval asks for the confirmation
	switch {
	case !target.hasKeys && c.CA != "":
		return failure.Usagef("--ca: %s has never been a server, so the CA stays", c.Name)
	case !target.hasKeys:
		return c.remove(cli)
	case caller.whyUnsafe != "":
		return c.refuseCaller(caller.whyUnsafe)
	}
	return c.evictServer(cli, caller, ca, target)
}

// evictServer removes a node that has the keys of the cluster, and replaces those keys.
func (c *removeCmd) evictServer(cli *cmdclient.Client, caller evictor, ca string, target evictionTarget) error {
	if err := checkCA(ca); err != nil {
		return err
	}
	if target.isRepeated {
		return c.repeatEviction(cli, caller, ca, target.present)
	}

	request, err := c.confirmRemoval(cli)
	if err != nil {
		return err
	}
	if err := caller.begin(c.Name); err != nil {
		return err
	}
	if err := c.sendRemoval(cli, request); err != nil {
		return err
	}
	if err := c.completeEviction(cli, caller, ca); err != nil {
		return err
	}
	return awaitNewCA(cli)
}

// evictionTarget is what the cluster has under the name of the node to evict.
type evictionTarget struct {
	present    *blixardv1.Node // nil if no node has the name
	isRepeated bool            // an earlier command has begun to evict a server with that name
	hasKeys    bool            // the node is or was a server
}

// findTarget returns an error if there is neither a node to evict nor an eviction to repeat.
func (c *removeCmd) findTarget(cli *cmdclient.Client) (evictionTarget, error) {
	present, getErr := getNode(cli, c.Name)
	isMissing := connect.CodeOf(getErr) == connect.CodeNotFound
	if getErr != nil && !isMissing {
		return evictionTarget{}, getErr
	}
	authority, err := cli.API.Access.GetAuthority(cli.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return evictionTarget{}, err
	}

	// After a complete eviction, a node with the same name is another one.
	isRepeated := slices.ContainsFunc(authority.Evictions, func(eviction *blixardv1.Eviction) bool {
		return eviction.Name == c.Name && (isMissing || !eviction.Complete)
	})
	if isMissing && !isRepeated {
		f := failure.AsFailure(getErr)
		f.Next = "'blixard node list' shows the nodes; if " + c.Name + " was a server that is removed already, run 'blixard cluster ca replace' on a server"
		return evictionTarget{}, f
	}

	wasServer := slices.ContainsFunc(authority.Servers, func(key *blixardv1.ServerKey) bool { return key.Name == c.Name })
	return evictionTarget{present: present, isRepeated: isRepeated, hasKeys: isRepeated || wasServer}, nil
}

// repeatEviction completes an eviction whose server is removed already. present is the node that has its name now, or nil.
func (c *removeCmd) repeatEviction(cli *cmdclient.Client, caller evictor, ca string, present *blixardv1.Node) error {
	if err := caller.begin(c.Name); err != nil {
		return err
	}
	evictErr := c.completeEviction(cli, caller, ca)

	// A script gets a node, as it does from the removal in a first attempt.
	var printErr error
	if !cli.Format.IsTable() {
		evicted := &blixardv1.Node{Name: c.Name}
		printErr = cli.Print(evicted, nodeTable(evicted))
	}
	if evictErr != nil {
		return evictErr
	}

	// The caller may have meant either node, and an eviction can't be undone.
	if present != nil && present.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_LOST {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the present node " + c.Name + " is still a member",
			Why:  "this command has only completed the eviction of an earlier node with that name",
			Next: "to evict the present node too, run 'blixard node remove --evict " + c.Name + "'",
		}
	}
	return cmp.Or(awaitNewCA(cli), printErr)
}

// completeEviction is replaceKeys, with an error that explains how to continue.
func (c *removeCmd) completeEviction(cli *cmdclient.Client, caller evictor, ca string) error {
	err := c.replaceKeys(cli, caller, ca)
	if err == nil {
		return nil
	}

	cause := failure.AsFailure(err)
	next := "repeating this command completes the eviction"
	if cause.Next != "" {
		next = cause.Next + "; " + next
	}
	return &failure.Failure{Code: cause.Code, What: "the eviction of " + c.Name + " is not complete", Why: cause.Error(), Next: next}
}

// checkCA rejects the content of --ca before anything has changed.
func checkCA(pem string) error {
	if _, err := mtls.NewAuthority(pem, time.Now()); err != nil {
		return failure.Usagef("--ca: %v", err)
	}
	return nil
}

func (c *removeCmd) refuseCaller(why string) error {
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "the server " + c.Name + " can't be evicted from here",
		Why:  c.Name + " may have the CA's key and can pose as any server, and " + why,
		Next: "on another server, as root or the daemon's user: 'blixard --context local user update local/NODE --role admin' with that server's name, " +
			"then 'blixard --context local node remove --evict " + c.Name + "'",
	}
}

// evictor is the caller of an eviction.
type evictor struct {
	// whyUnsafe is why the connection may lead to the evicted node, or "" if it can't.
	whyUnsafe string
	// context and key are those of the caller's login. They are empty at the socket of a node.
	context string
	key     *mtls.TLS
}

// connectSafely limits the client to servers other than the evicted one, if the caller can verify them without the CA.
func (c *removeCmd) connectSafely(cli *cmdclient.Client) (evictor, error) {
	if usesSocket(cli) {
		return c.checkLocalNode(cli)
	}
	if cli.Flags.Context == "" || cli.Flags.Context == contexts.Local {
		return evictor{whyUnsafe: "a token or --tls-ca identifies servers only by that CA"}, nil
	}

	caller := evictor{context: cli.Flags.Context, key: cli.Credentials()}
	login, err := contexts.Open().Read(caller.context)
	if err != nil {
		return evictor{}, err
	}
	if login.Evicting != c.Name && caller.key.Replaced() { // another recorded server may have been evicted
		return evictor{}, failure.CAReplaced()
	}

	// A node that was removed as lost has a new name, and its key is recorded under the old one.
	oldName, _, _ := strings.Cut(c.Name, "-lost")
	isEvicted := func(server mtls.Contact) bool { return server.Name == c.Name || server.Name == oldName }
	others := slices.DeleteFunc(login.Keys, isEvicted)
	if !pinServers(cli, caller.key, others) {
		caller.whyUnsafe = "no other server responds whose key this context has recorded at its login"
	}
	return caller, nil
}

// checkLocalNode returns the caller at the socket of a node, which must be another server.
func (c *removeCmd) checkLocalNode(cli *cmdclient.Client) (evictor, error) {
	cluster, err := getCluster(cli)
	switch {
	case err != nil:
		return evictor{}, err
	case cluster.GetStatus().GetNode() == c.Name:
		return evictor{whyUnsafe: "this is its own machine"}, nil
	case !isFromServer(cluster):
		return evictor{whyUnsafe: "this machine is not a server"}, nil
	}
	return evictor{}, nil
}

// pinServers gives cli an API client that accepts only the keys of some servers, if one of them responds.
// It reports whether it did.
func pinServers(cli *cmdclient.Client, key *mtls.TLS, servers []mtls.Contact) bool {
	if len(servers) == 0 {
		return false
	}

	// The recorded addresses move to the front.
	addresses := slices.Clone(cli.Flags.Server)
	for _, server := range servers {
		addresses = slices.DeleteFunc(addresses, func(address string) bool { return address == server.Address })
		addresses = slices.Insert(addresses, 0, server.Address)
	}

	pinned := client.Dial(addresses, key.WithKeys(servers))
	if _, err := pinned.API.Access.GetAuthority(cli.Context(), &blixardv1.GetAuthorityRequest{}); err != nil {
		pinned.Close()
		return false
	}
	cli.Client.Close()
	cli.Client = pinned
	return true
}

// begin records in the context that its CA is about to end, so that the command can be repeated afterwards.
func (e *evictor) begin(name string) error {
	if e.context == "" {
		return nil
	}
	return contexts.Open().Edit(e.context, func(l *contexts.Login) { l.Evicting = name })
}

// replaceKeys completes an eviction, keeps its caller logged in, and prints what is left to do.
func (c *removeCmd) replaceKeys(cli *cmdclient.Client, caller evictor, ca string) error {
	authority, err := cli.API.Access.ReplaceAuthority(cli.Context(), &blixardv1.ReplaceAuthorityRequest{Ca: ca, CompleteEvictions: true})
	if err != nil {
		return err
	}
	if caller.context != "" {
		if _, err := renewContext(cli.Context(), cli.Client, caller.context, caller.key, authority.Fingerprint); err != nil {
			return err
		}
	}

	steps, err := stepsAfterNewKeys(cli, authority, c.Name)
	if err != nil {
		return err
	}
	out := cli.Err
	if cli.Format.IsTable() {
		out = cli.Out
	}
	fmt.Fprintf(out, "%s is evicted. The cluster has a new CA and a new secrets.key, and all tokens are revoked.\n%s", c.Name, steps)
	return nil
}

// openEvictions returns a line for each eviction that was interrupted.
func openEvictions(cli *cmdclient.Client, cluster *blixardv1.Cluster) (lines string) {
	if !isFromServer(cluster) {
		return ""
	}

	// The status is also for a cluster that does not work, so this call is short, and may fail.
	ctx, cancel := context.WithTimeout(cli.Context(), time.Second)
	defer cancel()
	authority, _ := cli.API.Access.GetAuthority(ctx, &blixardv1.GetAuthorityRequest{})

	for _, eviction := range authority.GetEvictions() {
		if !eviction.Complete {
			name := output.OneLine(eviction.Name)
			lines += fmt.Sprintf("The evicted server %s still has the keys of the cluster: repeat 'blixard node remove --evict %s'\n", name, name)
		}
	}
	return lines
}
