package cluster

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/session/contexts"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// evict removes a node that is not trusted. A server has the CA's key, and can pose as any other server. So the
// command talks only to the node of this machine, or to a server whose key the context has recorded.
func (c *removeCmd) evict(s *session.Session) error {
	ca, err := ReadCA(c.CA)
	if err != nil {
		return err
	}
	caller, err := c.connectSafely(s)
	if err != nil {
		return err
	}
	present, missing := getNode(s, c.Name)
	if missing != nil && connect.CodeOf(missing) != connect.CodeNotFound {
		return missing
	}
	before, err := s.API.Access.GetAuthority(s.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	repeated := slices.ContainsFunc(before.Evictions, func(e *blixardv1.Eviction) bool { return e.Name == c.Name && (missing != nil || !e.Complete) })
	c.hasKeys = repeated || slices.ContainsFunc(before.Servers, func(k *blixardv1.ServerKey) bool { return k.Name == c.Name })
	switch {
	case missing != nil && !repeated:
		f := failure.AsFailure(missing)
		f.Next = "'blixard node list' shows the nodes; if " + c.Name + " was a server that is removed already, run 'blixard cluster ca replace' on a server"
		return f
	case !c.hasKeys && c.CA != "":
		return failure.Usagef("--ca: %s has never been a server, so the CA stays", c.Name)
	case !c.hasKeys:
		return c.remove(s)
	case caller.unsafe != "":
		return c.refuseCaller(caller.unsafe)
	}
	if err := cmp.Or(checkCA(ca), caller.begin(c.Name)); err != nil {
		return err
	}
	if !repeated {
		if err := c.remove(s); err != nil {
			return err
		}
	} else if !s.Format.IsTable() {
		defer s.Print(&blixardv1.Node{Name: c.Name}, nodeTable(&blixardv1.Node{Name: c.Name}))
	}
	if err := c.replaceKeys(s, caller, ca); err != nil {
		f := failure.AsFailure(err)
		return &failure.Failure{Code: f.Code, What: "the eviction of " + c.Name + " is not complete", Why: f.Error(),
			Next: strings.TrimPrefix(f.Next+"; repeating this command completes the eviction", "; ")}
	}
	// The caller may have meant either node, and an eviction can't be undone.
	if repeated && missing == nil && present.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_LOST {
		return &failure.Failure{Code: failure.ExitConflict, What: "the present node " + c.Name + " is still a member",
			Why:  "this command has only completed the eviction of an earlier node with that name",
			Next: "to evict the present node too, run 'blixard cluster remove --evict " + c.Name + "'"}
	}
	return nil
}

// checkCA rejects the content of --ca before anything has changed.
func checkCA(pem string) error {
	if _, err := mtls.NewAuthority(pem, time.Now()); err != nil {
		return failure.Usagef("--ca: %v", err)
	}
	return nil
}

func (c *removeCmd) refuseCaller(why string) error {
	return &failure.Failure{Code: failure.ExitUsage, What: "the server " + c.Name + " can't be evicted from here",
		Why: c.Name + " may have the CA's key and can pose as any server, and " + why,
		Next: "on another server, as root or the daemon's user: 'blixard --context local user set-role local/NODE admin' with that server's name, " +
			"then 'blixard --context local cluster remove --evict " + c.Name + "'"}
}

// evictor is the caller of an eviction.
type evictor struct {
	// unsafe is why the connection may lead to the evicted node.
	unsafe string
	// context is empty at the socket of a node.
	context string
	login   contexts.Login
	key     *mtls.TLS
}

// connectSafely limits the session to servers other than the evicted one, if the caller can verify them without the CA.
func (c *removeCmd) connectSafely(s *session.Session) (e evictor, err error) {
	if strings.HasPrefix(s.Flags.Server[0], client.UnixScheme) {
		m, err := getCluster(s)
		if st := m.GetStatus(); st.GetNode() == c.Name {
			e.unsafe = "this is its own machine"
		} else if m.GetRevision() == 0 { // only servers have a revision
			e.unsafe = "this machine is not a server"
		}
		return e, err
	}
	if s.Flags.Context == "" || s.Flags.Context == contexts.Local {
		return evictor{unsafe: "a token or --tls-ca identifies servers only by that CA"}, nil
	}
	store := contexts.Open()
	e.key = s.Credentials()
	e.context = s.Flags.Context
	e.login, err = store.Read(e.context)
	if err != nil {
		return e, err
	}
	name, _, _ := strings.Cut(c.Name, "-lost")
	e.login.Keys = slices.DeleteFunc(e.login.Keys, func(k mtls.Contact) bool { return k.Name == c.Name || k.Name == name })
	if e.login.Evicting != c.Name && e.key.Replaced() { // another recorded server may have been evicted
		return e, failure.CAReplaced()
	}
	const unknown = "no other server responds whose key this context has recorded at its login"
	if len(e.login.Keys) == 0 {
		e.unsafe = unknown
		return e, nil
	}
	addresses := slices.Clone(s.Flags.Server)
	for _, k := range e.login.Keys {
		addresses = slices.Insert(slices.DeleteFunc(addresses, func(a string) bool { return a == k.Address }), 0, k.Address)
	}
	pinned := client.Dial(addresses, e.key.WithKeys(e.login.Keys))
	if _, err := pinned.API.Access.GetAuthority(s.Context(), &blixardv1.GetAuthorityRequest{}); err != nil {
		e.unsafe = unknown
		return e, nil
	}
	s.Client.Close()
	s.Client = pinned
	return e, nil
}

// begin records in the context that its CA is about to end, so that the command can be repeated afterwards.
func (e *evictor) begin(name string) error {
	if e.context == "" {
		return nil
	}
	return contexts.Open().Edit(e.context, func(l *contexts.Login) { l.Evicting = name })
}

// replaceKeys completes an eviction, keeps its caller logged in, and prints what is left to do.
func (c *removeCmd) replaceKeys(s *session.Session, e evictor, ca string) error {
	r, err := s.API.Access.ReplaceAuthority(s.Context(), &blixardv1.ReplaceAuthorityRequest{Ca: ca, CompleteEvictions: true})
	if err != nil {
		return err
	}
	if e.context != "" {
		if _, err := renewContext(s.Context(), s.Client, e.context, e.key, r.Fingerprint); err != nil {
			return err
		}
	}
	steps, err := stepsAfterNewKeys(s, r, c.Name)
	if err != nil {
		return err
	}
	out := s.Err
	if s.Format.IsTable() {
		out = s.Out
	}
	fmt.Fprintf(out, "%s is evicted. The cluster has a new CA and a new secrets.key, and all tokens are revoked.\n%s", c.Name, steps)
	return nil
}

// renewContext stores the certificate of the CA with a fingerprint in a context, with the present servers.
func renewContext(ctx context.Context, remote *client.Client, name string, key *mtls.TLS, fingerprint string) (*blixardv1.User, error) {
	r, err := remote.API.Access.Login(ctx, &blixardv1.LoginRequest{})
	if err != nil {
		return nil, err
	}
	if mtls.FingerprintOf([]byte(r.Certificates)) != fingerprint {
		return nil, &failure.Failure{Code: failure.ExitConflict, What: "the cluster has replaced its CA again", Next: "blixard cluster ca fingerprint"}
	}
	// The keys come first: a context with the new CA must not have the key of the evicted server.
	store := contexts.Open()
	if err := store.Edit(name, func(l *contexts.Login) {
		l.Keys = contactsOf(r.ServerKeys)
		l.Servers = nil
		for _, k := range l.Keys {
			l.Servers = append(l.Servers, k.Address)
		}
		l.Servers = append(l.Servers, l.Given...)
	}); err != nil {
		return nil, err
	}
	if err := key.Install([]byte(r.Certificates)); err != nil {
		return nil, err
	}
	return r.User, store.Edit(name, func(l *contexts.Login) { l.Evicting = "" })
}

func contactsOf(keys []*blixardv1.ServerKey) (list []mtls.Contact) {
	for _, k := range keys {
		if !k.Former && k.Address != "" {
			list = append(list, mtls.Contact{Name: k.Name, Address: k.Address, Key: k.Key})
		}
	}
	return list
}

// stepsAfterNewKeys returns what an admin must do after the replacement of the keys that a node has had.
func stepsAfterNewKeys(s *session.Session, r *blixardv1.Authority, holder string) (string, error) {
	users, err := s.API.Access.ListUsers(s.Context(), &blixardv1.ListUsersRequest{})
	if err != nil {
		return "", err
	}
	nodes, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return s.API.Node.ListNodes(s.Context(), &blixardv1.ListNodesRequest{PageToken: token})
	})
	if err != nil {
		return "", err
	}
	var b strings.Builder
	step := func(text string, lines ...string) {
		if len(lines) > 0 {
			fmt.Fprintf(&b, "\n%s\n", text)
		}
		for _, line := range lines {
			fmt.Fprintf(&b, "  %s\n", output.OneLine(line))
		}
	}
	each := func(format string, names []string) (lines []string) {
		for _, name := range names {
			lines = append(lines, fmt.Sprintf(format, name))
		}
		return lines
	}
	fmt.Fprintf(&b, "\nSwitch the machine of %s off, if it still runs.\n", holder)
	step("Save a new backup, and the new secrets.key of a server. An older backup restores the old keys, and the rights of "+holder+":",
		"blixard cluster backup FILE")
	step("Send each other user this command. Programs need a new token, and the new certificate of the CA:", "blixard context trust "+r.Fingerprint)
	step("Change these secrets, and the passwords in the specs of VMs. They were known to "+holder+":", slices.Concat(
		each("blixard secret create %s --replace FILE", r.ExposedSecrets), each("blixard vm key --replace %s", r.ExposedHostKeys))...)
	var members, absent []string
	for _, u := range users.Users {
		members = append(members, fmt.Sprintf("user %s (%s, since %s)", u.Name, RoleText(u.Role), output.Date(u.CreateTime)))
	}
	for _, k := range contactsOf(r.Servers) {
		members = append(members, fmt.Sprintf("server %s (%s)", k.Name, k.Address))
	}
	step("Remove each of these that you do not know, and check 'blixard node list'. A server can add users and nodes:", members...)
	for _, n := range nodes.GetNodes() {
		if n.GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY && n.Name != holder {
			absent = append(absent, n.Name)
		}
	}
	if len(absent) > 0 {
		step("These nodes do not respond: "+strings.Join(absent, " ")+". Switch the machine of "+holder+" off before they start.\n"+
			"If such a host then gets no lease, run this on it, with the address of a server:",
			"blixard cluster rejoin ADDRESS --ca-fingerprint "+r.Fingerprint)
	}
	return b.String(), nil
}

// openEvictions returns a line for each eviction that was interrupted.
func openEvictions(s *session.Session, m *blixardv1.Cluster) (lines string) {
	if m.GetRevision() == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(s.Context(), time.Second) // the status is also for a cluster that does not work
	defer cancel()
	r, _ := s.API.Access.GetAuthority(ctx, &blixardv1.GetAuthorityRequest{})
	for _, e := range r.GetEvictions() {
		if name := output.OneLine(e.Name); !e.Complete {
			lines += fmt.Sprintf("The evicted server %s still has the keys of the cluster: repeat 'blixard cluster remove --evict %s'\n", name, name)
		}
	}
	return lines
}

type contextTrustCmd struct {
	Fingerprint string `arg:"" help:"Output of 'blixard cluster ca fingerprint', from an admin or a server."`
}

var validFingerprint = regexp.MustCompile(`^[0-9a-f]{64}$`)

func (c *contextTrustCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) error {
	if !validFingerprint.MatchString(c.Fingerprint) {
		return failure.Usagef("the fingerprint must be the 64 hexadecimal digits that 'blixard cluster ca fingerprint' prints")
	}
	store := contexts.Open()
	name := cmp.Or(g.Context, store.Current())
	if name == contexts.Local {
		return &failure.Failure{Code: failure.ExitUsage, What: "the context local has no CA", Next: "set --context to a name from 'blixard context list'"}
	}
	l, err := store.Read(name)
	if err != nil {
		return err
	}
	if len(g.Server) > 0 {
		l.Servers, err = session.ParseServers(g.Server)
		if err != nil {
			return err
		}
	}
	key, err := mtls.Open(store.Path(name))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, g.TimeLimit())
	defer cancel()
	remote := client.Dial(l.Servers, key.WithCA(c.Fingerprint))
	defer remote.Close()
	user, err := renewContext(ctx, remote, name, key, c.Fingerprint)
	if connect.CodeOf(err) == connect.CodeUnavailable && client.ErrorDetail(err) == nil {
		return &failure.Failure{Code: failure.ExitError, What: "no server with this CA responds at " + strings.Join(l.Servers, ", "),
			Why: failure.AsFailure(err).Error(), Next: "check the fingerprint, or set --server to the address of a server"}
	} else if err != nil {
		return err
	}
	return t.PrintText(user, name, fmt.Sprintf("The context %s trusts the new CA.\n", name))
}
