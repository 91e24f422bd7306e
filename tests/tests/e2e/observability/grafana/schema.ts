// The type of the dashboard's file. Grafana's schema leaves the options of panels and queries open, so they are added here.

import type { Dashboard, DataQuery, Panel } from "@grafana/schema";
import type { Options as StatOptions } from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";
import type { Options as GraphOptions } from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";

/** The package has no schema for the queries of Prometheus. These are the fields that display.cjs evaluates. */
export interface Query extends DataQuery {
  expr: string;
  legendFormat: string;
  instant?: boolean;
}

type PanelOf<Type, Options> = Omit<Panel, "type" | "options" | "targets"> & {
  type: Type;
  title: string;
  options?: Partial<Options>;
  targets: Query[];
};

export type StatPanel = PanelOf<"stat", StatOptions>;
export type GraphPanel = PanelOf<"timeseries", GraphOptions>;
export type KvorumDashboard = Omit<Dashboard, "panels"> & { panels: (StatPanel | GraphPanel)[] };

/** A type with the strings of its enums in place of their members, as JSON has them. */
export type Json<T> = T extends string ? `${T}` : T extends object ? { [Key in keyof T]: Json<T[Key]> } : T;
