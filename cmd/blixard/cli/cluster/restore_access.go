package cluster

import (
	"fmt"
	"strconv"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type reviewAccessCmd struct{}

func (*reviewAccessCmd) Run(cli *cmdclient.Client) error {
	r, err := GetRestore(cli)
	if err != nil {
		return err
	}
	if r.Reviewed {
		fmt.Fprintln(cli.Err, "The access was reviewed already.")
		return printProgress(cli)
	}

	if err := printAccess(cli); err != nil {
		return err
	}
	fmt.Fprintln(cli.Err, "First repeat each revocation, with 'blixard user remove', 'user update', 'token revoke' or 'node remove --evict'.")
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "review-access needs a confirmation",
			Why:  "the backup does not show what was revoked after it",
			Next: "check the list, and repeat the command with -y",
		}
	}
	if err := cli.Confirm("Give these users, tokens and nodes access again?"); err != nil {
		return err
	}

	if err := reviewAccess(cli); err != nil {
		return err
	}
	fmt.Fprintln(cli.Err, "These users, tokens and nodes have access again.")
	return printProgress(cli)
}

// askAboutAccess shows the list, and takes one correction or the review.
func askAboutAccess(cli *cmdclient.Client) error {
	fmt.Fprint(cli.Err, "\nStep 2 of 4: review who gets access\n")
	if err := printAccess(cli); err != nil {
		return err
	}

	words, err := ask(cli, "Correct the list with 'remove USER', 'update USER ROLE', 'revoke TOKEN-ID' or 'evict NODE'.\n"+
		"Type 'reviewed' to give these users, tokens and nodes access again, or 'quit' to continue later.")
	switch {
	case err != nil:
		return err
	case len(words) == 0:
		return nil
	case isAnswer(words, "reviewed"):
		return reviewAccess(cli)
	}

	correction, err := parseCorrection(words[0], words[1:])
	if err != nil {
		return err
	}
	return correction.Run(cli)
}

// A correction is a command that the user can run during the review of the access.
type correction interface {
	Run(cli *cmdclient.Client) error
}

func parseCorrection(verb string, args []string) (correction, error) {
	switch {
	case verb == "remove" && len(args) == 1:
		return &userRemoveCmd{Name: args[0]}, nil
	case verb == "update" && len(args) == 2:
		return &userUpdateCmd{Name: args[0], Role: args[1]}, nil
	case verb == "evict" && len(args) == 1:
		return &removeCmd{Name: args[0], Evict: true}, nil
	case verb == "revoke" && len(args) == 1:
		id, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil {
			return nil, failure.Usagef("%q is not the id of a token", args[0])
		}
		return &tokenRevokeCmd{ID: id}, nil
	}
	return nil, errUnknownAnswer
}

// printAccess lists all who get access with the review.
func printAccess(cli *cmdclient.Client) error {
	users, err := cli.API.Access.ListUsers(cli.Context(), &blixardv1.ListUsersRequest{})
	if err != nil {
		return err
	}
	tokens, err := cli.API.Access.ListTokens(cli.Context(), &blixardv1.ListTokensRequest{})
	if err != nil {
		return err
	}
	nodes, err := cli.ListNodes(freshRead)
	if err != nil {
		return err
	}

	table := output.Table{Head: []string{"KIND", "NAME", "ROLE", "IDENTITY"}}
	for _, user := range users.Users {
		identity := "Unix socket"
		if user.Key != "" {
			identity = fmt.Sprintf("key %.16s, since %s", user.Key, output.Date(user.CreateTime))
		}
		table.AddRow(user.Name, "user", user.Name, RoleText(user.Role), identity)
	}
	for _, token := range tokens.Tokens {
		identity := fmt.Sprintf("id %d, created by %s, expires %s", token.Id, token.Creator, output.Date(token.ExpireTime))
		table.AddRow(token.Name, "token", token.Name, RoleText(token.Role), identity)
	}
	for _, node := range nodes.Nodes {
		table.AddRow(node.Name, "node", node.Name, "-", node.GetStatus().GetAddress())
	}

	fmt.Fprintln(cli.Err, "These get access again, even if it was revoked or lowered after the backup:")
	return table.Print(cli.Err, narrowTable)
}

func reviewAccess(cli *cmdclient.Client) error {
	return cli.RunChange(func(id string) error {
		_, err := cli.API.Cluster.ReviewAccess(cli.Context(), &blixardv1.ReviewAccessRequest{RequestId: id})
		return err
	})
}
