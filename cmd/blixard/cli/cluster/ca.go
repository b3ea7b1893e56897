package cluster

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type caCmd struct {
	Get         caGetCmd         `cmd:"" default:"withargs" help:"Show the certificate of the CA."`
	Fingerprint caFingerprintCmd `cmd:"" help:"Print the fingerprint of the CA."`
	Replace     caReplaceCmd     `cmd:"" help:"Replace the CA and secrets.key. VMs keep running; all tokens are revoked."`
}

type caGetCmd struct{}

func (c *caGetCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Access.GetAuthority(cli.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	return cli.PrintText(r, "ca", r.Certificate)
}

type caFingerprintCmd struct{}

func (c *caFingerprintCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Access.GetAuthority(cli.Context(), &blixardv1.GetAuthorityRequest{})
	if err != nil {
		return err
	}
	return cli.PrintText(r, "ca", r.Fingerprint+"\n")
}

type caReplaceCmd struct {
	CA string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
}

func (c *caReplaceCmd) Run(cli *cmdclient.Client) error {
	ca, err := ReadCA(c.CA)
	if err != nil {
		return err
	}
	if !usesSocket(cli) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the CA can only be replaced on a node",
			Why:  "this client would not accept the servers afterwards",
			Next: "run 'blixard --context local cluster ca replace' on a server",
		}
	}
	if err := cli.Confirm("Replace the CA and secrets.key? All tokens are revoked, and each user must trust the new CA."); err != nil {
		return err
	}

	authority, err := cli.API.Access.ReplaceAuthority(cli.Context(), &blixardv1.ReplaceAuthorityRequest{Ca: ca})
	if err != nil {
		return err
	}

	// The steps are urgent even if a node is missing.
	unconfirmed := awaitNewCA(cli)
	steps, err := stepsAfterNewKeys(cli, authority, "")
	if err != nil {
		return cmp.Or(unconfirmed, err)
	}
	summary := "The cluster has a new CA, valid until " + output.Date(authority.ExpireTime) + ", and a new secrets.key.\n"
	return cmp.Or(cli.PrintText(authority, "ca", summary+steps), unconfirmed)
}

// usesSocket reports whether a client is connected to the Unix socket of a node, which needs no CA.
func usesSocket(cli *cmdclient.Client) bool {
	return strings.HasPrefix(cli.Flags.Server[0], client.UnixScheme)
}

// stepsAfterNewKeys returns the steps that an admin must take after the cluster's keys were replaced. formerServer
// is the name of the evicted server, which still has the old keys, or "" without an eviction.
func stepsAfterNewKeys(cli *cmdclient.Client, authority *blixardv1.Authority, formerServer string) (string, error) {
	users, err := cli.API.Access.ListUsers(cli.Context(), &blixardv1.ListUsersRequest{})
	if err != nil {
		return "", err
	}
	nodes, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return cli.API.Node.ListNodes(cli.Context(), &blixardv1.ListNodesRequest{PageToken: token})
	})
	if err != nil {
		return "", err
	}
	backups, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return "", err
	}

	var steps strings.Builder
	holder := cmp.Or(formerServer, "anyone with the old keys")
	if formerServer != "" {
		fmt.Fprintf(&steps, "\nSwitch the machine of %s off, if it still runs.\n", formerServer)
	}
	if backups.Settings != nil {
		writeStep(&steps, "The backups need a new repository. Its password and the keys of its target were known to "+holder+", so revoke those keys too:",
			"blixard backup enable NEW-TARGET")
	} else {
		writeStep(&steps, "Save a new backup, and the new secrets.key of a server. An older backup restores the old keys, and the rights of "+
			cmp.Or(formerServer, "anyone who has them")+":", "blixard cluster save-state FILE")
	}
	if backups.HasWebhook {
		writeStep(&steps, "Replace the URL of the webhook, if it contains a token:", "blixard alert webhook NEW-URL")
	}
	writeStep(&steps, "Send each other user this command. Programs need a new token, and the new certificate of the CA:",
		"blixard context trust "+authority.Fingerprint)
	writeStep(&steps, "Change these secrets, and the passwords in the specs of VMs. They were known to "+holder+":",
		replacementCommands(authority)...)
	writeStep(&steps, "Remove each of these that you do not know, and check 'blixard node list'. A server can add users and nodes:",
		memberLines(users.Users, authority.Servers)...)

	absent := absentNodes(nodes.GetNodes(), formerServer)
	if len(absent) > 0 {
		heading := "These nodes do not respond: " + strings.Join(absent, " ") + "."
		if formerServer != "" {
			heading += " Switch the machine of " + formerServer + " off before they start."
		}
		heading += "\nIf such a host gets no lease after its return, run this on it, with the address of a server:"
		writeStep(&steps, heading, "blixard cluster rejoin ADDRESS --ca-fingerprint "+authority.Fingerprint)
	}
	return steps.String(), nil
}

// absentNodes returns the names of the nodes that are not ready, except one.
func absentNodes(nodes []*blixardv1.Node, except string) (names []string) {
	for _, node := range nodes {
		isReady := node.GetStatus().GetPhase() == blixardv1.NodePhase_NODE_PHASE_READY
		if !isReady && node.Name != except {
			names = append(names, node.Name)
		}
	}
	return names
}

// writeStep writes a heading and its indented lines. Without lines, it writes nothing.
func writeStep(w io.Writer, heading string, lines ...string) {
	if len(lines) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s\n", heading)
	for _, line := range lines {
		fmt.Fprintf(w, "  %s\n", output.OneLine(line))
	}
}

// replacementCommands returns a command for each secret and SSH host key that the old keys have exposed.
func replacementCommands(authority *blixardv1.Authority) (commands []string) {
	for _, secret := range authority.ExposedSecrets {
		commands = append(commands, "blixard secret create "+advice.Word(secret)+" --replace FILE")
	}
	for _, vm := range authority.ExposedHostKeys {
		commands = append(commands, "blixard vm key --replace "+vm)
	}
	return commands
}

// memberLines returns a line for each user and each present server.
func memberLines(users []*blixardv1.User, servers []*blixardv1.ServerKey) (lines []string) {
	for _, user := range users {
		lines = append(lines, fmt.Sprintf("user %s (%s, since %s)", user.Name, RoleText(user.Role), output.Date(user.CreateTime)))
	}
	for _, server := range contactsOf(servers) {
		lines = append(lines, fmt.Sprintf("server %s (%s)", server.Name, server.Address))
	}
	return lines
}

// ReadCA returns the content of the file in --ca, or "" without one.
func ReadCA(file string) (string, error) {
	if file == "" {
		return "", nil
	}

	content, err := draft.ReadTextFile(file)
	if err != nil {
		return "", failure.Usagef("--ca: %v", err)
	}
	if len(content) == 0 || !utf8.Valid(content) {
		return "", failure.Usagef("--ca: %s is not a PEM file", file)
	}
	return string(content), nil
}
