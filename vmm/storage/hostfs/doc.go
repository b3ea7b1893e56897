// Package hostfs has the file operations of a host, which must hold under two conditions:
//   - A hypervisor may control part of the tree. So the functions that copy a file or change its owner
//     follow no symlink, and act on the descriptor that they have checked.
//   - Disks are large and mostly empty. So copies keep holes, and [Usage] counts allocated blocks.
package hostfs
