// Package steady runs planned maintenance on a cluster under a steady client load: splits, merges,
// ownership transfers, replica moves, rolling restarts and rolling upgrades. Clients must see no
// errors, and watches must deliver every acknowledged write. See Plan.
package steady
