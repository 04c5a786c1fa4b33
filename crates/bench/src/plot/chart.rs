//! Renders a chart's series as SVG with `plotters`.

use anyhow::{Result, ensure};
use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use super::results::ValueWithRange;

const SIZE: (u32, u32) = (820, 460);
const FONT: &str = "sans-serif";
/// The width of a bar, as a fraction of one category's width.
pub(super) const BAR_WIDTH: f64 = 0.32;

pub(super) struct Chart {
    /// A line below the title that shows the settings of the benchmark run.
    pub subtitle: String,
    /// A line below the subtitle that explains the chart's bars, dots and lines.
    pub note: &'static str,
    pub x_label: String,
    /// The names of the x positions 0, 1, …; empty for a numeric axis.
    pub categories: Vec<String>,
    pub y_label: &'static str,
    pub log_y: bool,
    pub series: Vec<Series>,
}

pub(super) struct Series {
    /// The series' name in the legend. If it is empty, the series is left out of the legend.
    pub name: String,
    pub colour: RGBColor,
    pub mark: Mark,
    pub points: Vec<(f64, ValueWithRange)>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mark {
    /// Bars, each labelled with its value.
    Bars,
    /// Dots, each labelled with its value.
    LabelledDots,
    Dots,
    Line,
    LineWithDots,
    LineWithRings,
}

impl Chart {
    pub fn svg(&self, title: &str) -> Result<String> {
        ensure!(self.points().next().is_some(), "there are no values");
        let values = || self.points().flat_map(|(_, y)| y.all());
        let max = values().fold(f64::MIN_POSITIVE, f64::max);
        let mut svg = String::new();
        {
            let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
            // Use a white background, because the page that shows the plot may be dark.
            root.fill(&WHITE)?;
            let area = root.margin(8, 8, 8, 20).titled(title, (FONT, 22))?;
            let area = area.titled(&self.subtitle, (FONT, 15))?;
            let area = area.titled(self.note, (FONT, 15))?;
            if self.log_y {
                let min = values().filter(|y| *y > 0.0).fold(max, f64::min);
                let ticks = (-3..6).flat_map(|power| [1.0, 2.0, 5.0].map(|step| step * 10f64.powi(power)));
                let range = min / 1.5..max * 1.5;
                let ticks = ticks.filter(|tick| range.contains(tick)).collect();
                self.draw(&area, range.log_scale().with_key_points(ticks))?;
            } else {
                self.draw(&area, 0.0..max * 1.08)?;
            }
            root.present()?;
        }
        Ok(svg)
    }

    fn points(&self) -> impl Iterator<Item = (f64, ValueWithRange)> {
        self.series.iter().flat_map(|series| series.points.iter().copied())
    }

    fn draw<Y>(&self, area: &DrawingArea<SVGBackend, Shift>, y_axis: Y) -> Result<()>
    where
        Y: AsRangedCoord<Value = f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        let (x_axis, x_ticks, legend) = match self.categories.len() {
            0 => {
                let max = self.points().map(|(x, _)| x).fold(0.1, f64::max);
                (0.0..max * 1.05, 10, SeriesLabelPosition::LowerRight)
            }
            count => (-0.5..count as f64 - 0.5, count, SeriesLabelPosition::UpperLeft),
        };
        let x_tick = |x: &f64| self.categories.get(x.round() as usize).cloned().unwrap_or_else(|| number(*x));
        let mut chart = ChartBuilder::on(area)
            .margin_top(10)
            .x_label_area_size(46)
            .y_label_area_size(62)
            .build_cartesian_2d(x_axis, y_axis)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .light_line_style(TRANSPARENT)
            .label_style((FONT, 16))
            .x_labels(x_ticks)
            .x_label_formatter(&x_tick)
            .y_label_formatter(&|y| number(*y))
            .x_desc(&self.x_label)
            .y_desc(self.y_label)
            .draw()?;

        for Series { name, colour, mark, points } in &self.series {
            let values = || points.iter().map(|(x, y)| (*x, y.value));
            let style = match mark {
                Mark::LineWithRings => colour.stroke_width(2),
                _ => colour.filled(),
            };
            if matches!(mark, Mark::Line | Mark::LineWithDots | Mark::LineWithRings) {
                chart.draw_series(LineSeries::new(values(), colour.stroke_width(2)))?;
            }
            let bar = |(x, y)| Rectangle::new([(x - BAR_WIDTH / 2.0, 0.0), (x + BAR_WIDTH / 2.0, y)], style);
            let drawn = match mark {
                Mark::Line => continue,
                Mark::Bars => chart.draw_series(values().map(bar))?,
                _ => chart.draw_series(values().map(|at| Circle::new(at, 5, style)))?,
            };
            if !name.is_empty() {
                drawn.label(name).legend(move |(x, y)| Circle::new((x + 8, y), 5, style));
            }
            let whisker = if *mark == Mark::Bars { BLACK } else { *colour };
            chart.draw_series(points.iter().filter_map(|(x, y)| {
                let [min, max] = y.range?;
                Some(ErrorBar::new_vertical(*x, min, y.value, max, whisker, 4))
            }))?;
            if matches!(mark, Mark::Bars | Mark::LabelledDots) {
                let offset = if *mark == Mark::Bars { (4, -14) } else { (8, -5) };
                let label = |(x, y)| EmptyElement::at((x, y)) + Text::new(number(y), offset, (FONT, 13));
                chart.draw_series(values().map(label))?;
            }
        }
        chart
            .configure_series_labels()
            .position(legend)
            .label_font((FONT, 16))
            .background_style(WHITE.mix(0.8))
            .draw()?;
        Ok(())
    }
}

/// Formats a number with about three significant digits.
fn number(value: f64) -> String {
    let scale = match value {
        100.0.. => 1.0,
        10.0.. => 10.0,
        _ => 100.0,
    };
    ((value * scale).round() / scale).to_string()
}
