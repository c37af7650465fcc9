// Numbers with their units.

import { t } from "../texts";

const whole = new Intl.NumberFormat("en");
const significant = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 4 });

export const count = (value: number): string => whole.format(value);
export const rounded = (value: number): string => significant.format(value);
export const score = (value: number): string => precise.format(value);
export const percent = (share: number): string => `${(share * 100).toFixed(1)} %`;
export const points = (value: number): string => (value === 1 ? t.common.onePoint : t.common.points(count(value)));
export const coldShards = (value: number): string =>
  value === 1 ? t.common.oneColdShard : t.common.coldShards(count(value));

export function duration(seconds: number): string {
  return seconds < 1 ? `${rounded(seconds * 1000)} ms` : `${rounded(seconds)} s`;
}

export function bytes(value: number): string {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(Math.floor(Math.log10(Math.max(value, 1)) / 3), units.length - 1);
  return `${rounded(value / 1000 ** power)} ${units[power]}`;
}

/** In the browser's time zone. The server's times without a zone are UTC. */
export function moment(time: string | number): string {
  const date = new Date(typeof time === "string" && !/Z|[+-]\d\d:\d\d$/.test(time) ? `${time}Z` : time);
  return date.toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
}

export const sum = (values: number[]): number => values.reduce((total, value) => total + value, 0);
