package cmdclient

import (
	"github.com/blixard/blixard/core/access"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Require returns the server's refusal if the user lacks a right. A command with several steps calls it first,
// because the refusal of an early step would name a role that is too low for the later ones.
func (cli *Client) Require(right access.Right) error {
	_, err := cli.API.Access.CheckAccess(cli.Context(), &blixardv1.CheckAccessRequest{Verb: string(right), Require: true})
	return err
}
