package resource

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Secret returns a secret without its value. vms are the names of the VMs that use it.
func Secret(r *logv1.Secret, vms []string) *blixardv1.Secret {
	return &blixardv1.Secret{
		Name:        r.Name,
		Uid:         r.Uid,
		Labels:      r.Labels,
		Annotations: r.Annotations,
		Project:     r.Project,
		Revision:    r.Revision,
		CreateTime:  r.CreateTime,
		Status:      &blixardv1.SecretStatus{UpdateTime: r.UpdateTime, Vms: vms},
	}
}
