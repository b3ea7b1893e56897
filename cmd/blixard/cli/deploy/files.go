package deploy

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// The cluster keeps the files of a project's last deploy in a secret, from which they get into its backups.
// The files of the deploy before stay too, because a rollback returns to them.

// recordFiles stores the files of a deploy whose changes stay.
func recordFiles(cli *cmdclient.Client, src *source, lock uint64) error {
	if src.builtIn != nil {
		return nil
	}
	return updateFiles(cli, src, lock, func(ctx context.Context, last uint32, stored []*blixardv1.Secret) error {
		return storeFiles(ctx, cli, src, last, stored)
	})
}

// revertFiles deletes the files of the deploy that a rollback has undone. A rollback keeps the number of that deploy.
func revertFiles(cli *cmdclient.Client, src *source, lock uint64) error {
	return updateFiles(cli, src, lock, func(ctx context.Context, last uint32, stored []*blixardv1.Secret) error {
		if len(stored) < 2 || vmspec.FilesNumber(stored[0].Name) != last {
			return nil
		}
		return deleteSecrets(ctx, cli, stored[:1])
	})
}

// deleteFiles deletes all files of a deleted project.
func deleteFiles(cli *cmdclient.Client, src *source, lock uint64) error {
	return updateFiles(cli, src, lock, func(ctx context.Context, _ uint32, stored []*blixardv1.Secret) error {
		return deleteSecrets(ctx, cli, stored)
	})
}

// A filesUpdate changes the secrets with the files of a project. It gets the results of lastDeploy and fileSecrets.
type filesUpdate func(ctx context.Context, last uint32, stored []*blixardv1.Secret) error

// updateFiles runs an update in the session that holds the lock of the project. A failure does not affect the VMs.
func updateFiles(cli *cmdclient.Client, src *source, lock uint64, update filesUpdate) error {
	project := src.project.Name
	if project == "" {
		return nil
	}

	cli.RenewTimeout(cmdclient.BuildTimeout)
	last, err := lastDeploy(cli, project)
	if err != nil {
		return outdatedFilesError(err)
	}
	stored, err := fileSecrets(cli, project)
	if err != nil {
		return outdatedFilesError(err)
	}
	if err := update(client.IfSession(cli.Context(), lock), last, stored); err != nil {
		return outdatedFilesError(err)
	}
	return nil
}

func outdatedFilesError(cause error) error {
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the VMs are changed, but the cluster's copy of the project's files is outdated",
		Why:  output.OneLine(failure.AsFailure(cause).What),
		Next: "repeat the command",
	}
}

// storeFiles stores the files of the deploy with a number, and deletes all others except those of the deploy before.
func storeFiles(ctx context.Context, cli *cmdclient.Client, src *source, number uint32, stored []*blixardv1.Secret) error {
	if src.files == nil || number == 0 {
		return deleteSecrets(ctx, cli, stored)
	}

	encoded, err := proto.Marshal(&blixardv1.ProjectFiles{Files: src.files.Sources})
	if err != nil {
		return err
	}
	if len(encoded) > vmspec.MaxSecretBytes {
		fmt.Fprintf(cli.Err, "The backups will lack the files of the project, because they have more than %s.\n", output.Bytes(vmspec.MaxSecretBytes))
		return deleteSecrets(ctx, cli, stored)
	}
	if _, err := cli.API.Secret.CreateSecret(ctx, rollout.FilesSecret(src.project.Name, number, encoded)); err != nil {
		return err
	}

	numberOf := func(secret *blixardv1.Secret) uint32 { return vmspec.FilesNumber(secret.Name) }
	stored = slices.DeleteFunc(stored, func(secret *blixardv1.Secret) bool { return numberOf(secret) == number })
	if previous := slices.IndexFunc(stored, func(secret *blixardv1.Secret) bool { return numberOf(secret) < number }); previous >= 0 {
		stored = slices.Delete(stored, previous, previous+1)
	}
	return deleteSecrets(ctx, cli, stored)
}

// lastDeploy returns the number of a project's last deploy that has changed a VM, or 0 if the project has no VMs.
func lastDeploy(cli *cmdclient.Client, project string) (number uint32, _ error) {
	list, err := cli.ListProject(project, freshRead)
	if err != nil {
		return 0, err
	}
	for _, vm := range list.Vms {
		if rollout.IsInProject(vm, project) {
			number = max(number, rollout.RecordOf(vm.Annotations).Number)
		}
	}
	return number, nil
}

// fileSecrets returns the secrets with the files of a project, the newest first.
func fileSecrets(cli *cmdclient.Client, project string) ([]*blixardv1.Secret, error) {
	list, err := cli.API.Secret.ListSecrets(cli.Context(), &blixardv1.ListSecretsRequest{})
	if err != nil {
		return nil, err
	}

	secrets := slices.DeleteFunc(list.Secrets, func(secret *blixardv1.Secret) bool {
		return secret.Project != project || vmspec.FilesNumber(secret.Name) == 0
	})
	slices.SortFunc(secrets, func(a, b *blixardv1.Secret) int {
		return cmp.Compare(vmspec.FilesNumber(b.Name), vmspec.FilesNumber(a.Name))
	})
	return secrets, nil
}

func deleteSecrets(ctx context.Context, cli *cmdclient.Client, secrets []*blixardv1.Secret) error {
	for _, secret := range secrets {
		if _, err := cli.API.Secret.DeleteSecret(ctx, &blixardv1.DeleteSecretRequest{Name: secret.Name, Uid: secret.Uid}); err != nil {
			return err
		}
	}
	return nil
}
