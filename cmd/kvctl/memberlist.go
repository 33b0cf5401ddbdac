package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/olekukonko/tablewriter"
	"github.com/olekukonko/tablewriter/tw"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// listVersions adds each member's kvd version to the table and JSON output of `member list`. The
// other formats are unchanged. If the endpoint is etcd, all formats are unchanged.
func listVersions(cmd *cobra.Command, global *command.GlobalFlags) {
	cmd.Long = strings.TrimSpace(cmd.Long) + "\nThe table and json formats also show each member's kvd version.\n"
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		consistency, err := cmd.Flags().GetString("consistency")
		if err != nil {
			return err
		}
		var options []clientv3.OpOption
		if command.IsSerializable(consistency) {
			options = append(options, clientv3.WithSerializable())
		}
		client, err := cli.Connect(cmd, global)
		if err != nil {
			return err
		}
		defer client.Close()
		etcdctl := command.NewPrinter(global.OutputFormat, global.IsHex)
		if etcdctl == nil {
			return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format"))
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
		defer cancel()
		list, err := client.MemberList(ctx, options...)
		if err != nil {
			return err
		}
		if global.OutputFormat == "simple" || global.OutputFormat == "table" {
			escapeMembers(list.Members)
		}
		if global.OutputFormat == "table" || global.OutputFormat == "json" {
			response, err := kvdpb.NewShardAdminClient(client.ActiveConnection()).Versions(ctx, &kvdpb.VersionsRequest{})
			if err == nil {
				return showMembers(cmd.OutOrStdout(), global, list, response.Members)
			}
		}
		etcdctl.MemberList(list)
		return nil
	}
}

// escapeMembers makes the text that members have chosen safe to print.
func escapeMembers(members []*etcdserverpb.Member) {
	for _, m := range members {
		m.Name = output.OneLine(m.Name)
		for _, urls := range [][]string{m.PeerURLs, m.ClientURLs} {
			for i, u := range urls {
				urls[i] = output.OneLine(u)
			}
		}
	}
}

// versionedMember adds the version to etcdctl's JSON form of a member. ID shadows the embedded
// field, because --hex prints it as a string.
type versionedMember struct {
	ID any `json:"ID"`
	*etcdserverpb.Member
	// Version is omitted if the member does not report it.
	Version string `json:"version,omitempty"`
}

type versionedMembers struct {
	Header  any               `json:"header"`
	Members []versionedMember `json:"members"`
}

func showMembers(w io.Writer, global *command.GlobalFlags, list *clientv3.MemberListResponse, told []*kvdpb.MemberVersion) error {
	versions := make(map[uint64]*kvdpb.MemberVersion, len(told))
	for _, m := range told {
		versions[m.MemberId] = m
	}
	if global.OutputFormat == "json" {
		all := versionedMembers{Header: list.Header, Members: make([]versionedMember, len(list.Members))}
		if global.IsHex {
			all.Header = (*command.HexResponseHeader)(list.Header)
		}
		for i, m := range list.Members {
			all.Members[i] = versionedMember{ID: m.ID, Member: m, Version: versions[m.ID].GetVersion()}
			if global.IsHex {
				all.Members[i].ID = strconv.FormatUint(m.ID, 16)
			}
		}
		return json.NewEncoder(w).Encode(all)
	}
	table := tablewriter.NewTable(w, tablewriter.WithRowAlignment(tw.AlignRight))
	table.Header("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner", "Version")
	for _, m := range list.Members {
		status, version := "started", "(no answer)"
		if m.Name == "" {
			status = "unstarted"
		}
		if known := versions[m.ID]; known != nil {
			version = output.MemberVersion(known)
		}
		err := table.Append(fmt.Sprintf("%x", m.ID), status, m.Name, strings.Join(m.PeerURLs, ","),
			strings.Join(m.ClientURLs, ","), strconv.FormatBool(m.IsLearner), version)
		if err != nil {
			return err
		}
	}
	return table.Render()
}
