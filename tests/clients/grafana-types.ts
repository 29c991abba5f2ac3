// The type of a dashboard file, assembled from Grafana's schema package. test_dashboards.py uses it.

import type { Dashboard, DataQuery, FieldConfig, FieldConfigSource, Panel, RowPanel } from "@grafana/schema";
import type * as stat from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";
import type * as table from "@grafana/schema/dist/esm/raw/composable/table/panelcfg/x/TablePanelCfg_types.gen";
import type * as series from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";

/** T as JSON spells it: the members of string enums become their values. */
type Json<T> = T extends string ? `${T}` : T extends object ? { [K in keyof T]: Json<T[K]> } : T;

/** The package has no type for Prometheus queries, so their own fields are listed here. */
type Query = DataQuery & {
  expr: string;
  legendFormat: string;
  instant: boolean;
  range: boolean;
  format?: "table";
};

/** Grafana fills in the options that a panel omits. */
type PanelOf<Type, Options, Custom> = Omit<Panel, "options" | "fieldConfig" | "targets"> & {
  type: Type;
  options: Partial<Options>;
  fieldConfig: {
    defaults: Omit<FieldConfig, "custom"> & { custom?: Custom };
    overrides: FieldConfigSource["overrides"];
  };
  targets: Query[];
};

type AnyPanel =
  | RowPanel
  | PanelOf<"stat", stat.Options, never>
  | PanelOf<"table", table.Options, never>
  | PanelOf<"timeseries", series.Options, series.FieldConfig>;

export type DashboardFile = Json<Omit<Dashboard, "panels"> & { panels: AnyPanel[] }>;
