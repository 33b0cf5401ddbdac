package clusterstate

import (
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Command wraps a command message in a PlacementCommand. For an unsupported type it returns an
// empty command, which Apply rejects.
func Command(c any) *kvdpb.PlacementCommand {
	switch c := c.(type) {
	case *kvdpb.PlacementInit:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Init{Init: c}}
	case *kvdpb.Claim:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Claim{Claim: c}}
	case *kvdpb.PlacementServing:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Serving{Serving: c}}
	case *kvdpb.PlacementRelease:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Release{Release: c}}
	case *kvdpb.KeepHistory:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_KeepHistory{KeepHistory: c}}
	case *kvdpb.NoteBackup:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_NoteBackup{NoteBackup: c}}
	case *kvdpb.ChangeLimit:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ChangeLimit{ChangeLimit: c}}
	case *kvdpb.ChangeTenants:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ChangeTenants{ChangeTenants: c}}
	case *kvdpb.ExtendWindow:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ExtendWindow{ExtendWindow: c}}
	case *kvdpb.CompactHistory:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Compact{Compact: c}}
	case *kvdpb.UpdateMember:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_UpdateMember{UpdateMember: c}}
	case *kvdpb.BeginSplit:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_BeginSplit{BeginSplit: c}}
	case *kvdpb.ConfirmSeed:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ConfirmSeed{ConfirmSeed: c}}
	case *kvdpb.AbortSplit:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortSplit{AbortSplit: c}}
	case *kvdpb.MarkSplit:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MarkSplit{MarkSplit: c}}
	case *kvdpb.AuthCommand:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Auth{Auth: c}}
	case *kvdpb.RaiseAlarm:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RaiseAlarm{RaiseAlarm: c}}
	case *kvdpb.ClearAlarm:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ClearAlarm{ClearAlarm: c}}
	case *kvdpb.RebuildReplica:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RebuildReplica{RebuildReplica: c}}
	case *kvdpb.CancelRemoval:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_CancelRemoval{CancelRemoval: c}}
	case *kvdpb.AwaitSpace:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AwaitSpace{AwaitSpace: c}}
	case *kvdpb.FinishPromotion:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_FinishPromotion{FinishPromotion: c}}
	case *kvdpb.UnlistMember:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_UnlistMember{UnlistMember: c}}
	case *kvdpb.LimitReplicas:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_LimitReplicas{LimitReplicas: c}}
	case *kvdpb.Downgrade:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Downgrade{Downgrade: c}}
	case *kvdpb.RaiseLevel:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RaiseLevel{RaiseLevel: c}}
	case *kvdpb.StandbyCommand:
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Standby{Standby: c}}
	}
	return &kvdpb.PlacementCommand{}
}
